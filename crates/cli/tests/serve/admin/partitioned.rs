//! Operations on a partitioned topic reach every partition.

use pelton_testkit::send_frame_with;
use pelton_wire::MessageMetadata;
use serde_json::{Value, json};

use super::fixture::Fixture;

const PARTITIONS: [&str; 2] = ["t-partition-0", "t-partition-1"];

/// Two partitions, with 2 and 3 messages for the subscription `s`.
fn start() -> Fixture {
    let it = Fixture::start();
    it.run("PUT t/partitions 2");
    it.run("PUT t/subscription/s");
    it.publish(PARTITIONS[0], 2);
    it.publish(PARTITIONS[1], 3);
    it
}

fn each(it: &Fixture, route: &str, pointer: &str) -> [Value; 2] {
    PARTITIONS.map(|name| {
        it.get(&format!("{name}/{route}"))
            .pointer(pointer)
            .unwrap()
            .clone()
    })
}

#[test]
fn pauses_rates_and_unloads_cover_all_partitions() {
    let it = start();
    for (route, paused) in [("pause", true), ("resume", false)] {
        it.run(&format!("POST t/subscription/s/{route}"));
        assert_eq!(
            each(&it, "stats", "/subscriptions/s/pelton/paused"),
            [paused; 2]
        );
    }
    it.run(r#"POST t/s/dispatchRate {"dispatchThrottlingRateInMsg":7}"#);
    assert_eq!(
        each(&it, "s/dispatchRate", "/dispatchThrottlingRateInMsg"),
        [7; 2]
    );
    assert_eq!(it.get("t/s/dispatchRate")["dispatchThrottlingRateInMsg"], 7);
    it.expect(404, "POST t/subscription/missing/pause");
    it.expect(405, "POST t/subscription/s/skip/1");

    let before = each(&it, "stats", "/pelton/shard");
    it.run("PUT t/unload");
    let after = each(&it, "stats", "/pelton/shard");
    assert!(before[0] != after[0] && before[1] != after[1]);
    it.run("POST t/createMissedPartitions");
    let stats = it.get("t/partitioned-internalStats");
    let last = &stats["partitions"]["persistent://public/default/t-partition-1"];
    assert_eq!(
        [&stats["metadata"]["partitions"], &last["numberOfEntries"]],
        [2, 3]
    );
}

#[test]
fn termination_returns_the_last_id_of_each_partition() {
    let it = start();
    let ids = it.expect(200, "POST t/terminate/partitions");
    assert_eq!(each(&it, "stats", "/pelton/terminated"), [true; 2]);
    for (index, name) in PARTITIONS.into_iter().enumerate() {
        let mut client = it.consumer(name);
        client.flow(2, 3);
        let (ledger, entry) = (0..2 + index).map(|_| client.receive_id()).max().unwrap();
        let id = json!({ "ledgerId": ledger, "entryId": entry, "partitionIndex": index, "batchIndex": -1 });
        assert_eq!(ids[index.to_string()], id);
    }
}

#[test]
fn termination_names_the_last_message_of_a_batch() {
    let it = start();
    let batch = MessageMetadata {
        num_messages_in_batch: Some(3),
        ..MessageMetadata::default()
    };
    let mut client = it.client();
    client.produce(PARTITIONS[0], 1, "batches").unwrap();
    client.write(&send_frame_with(1, batch, &[0; 24]));
    client.receipt(0);
    let ids = it.expect(200, "POST t/terminate/partitions");
    assert_eq!([&ids["0"]["batchIndex"], &ids["1"]["batchIndex"]], [2, -1]);
}

#[test]
fn a_stored_skip_of_all_partitions_is_completed_at_start() {
    let it = start();
    let targets = [0, 1].map(|index| {
        let id = it.get(&format!("{}/messageid/0", PARTITIONS[index]));
        json!({ "partition": index, "subscription": "s", "ledger": id["ledgerId"], "entry": id["entryId"] })
    });
    let intent = json!({ "skip": targets }).to_string();
    let it = it.restart(&[("intent/persistent://public/default/t", &intent)]);
    assert_eq!(PARTITIONS.map(|name| it.backlog(name)), [1, 2]);
}

#[test]
fn truncation_leaves_nothing_to_read_or_is_refused() {
    let it = start();
    it.run(r#"POST t-partition-1/retention {"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}"#);
    assert!(
        it.expect(412, "DELETE t/truncate")
            .to_string()
            .contains("retention")
    );
    assert_eq!(PARTITIONS.map(|name| it.backlog(name)), [2, 3]);
    it.run("DELETE t-partition-1/retention");
    it.run("DELETE t/truncate");
    it.run(r#"PUT t/subscription/new "earliest""#);
    assert_eq!(PARTITIONS.map(|name| it.backlog(name)), [0, 0]);
    assert_eq!(each(&it, "stats", "/subscriptions/new/msgBacklog"), [0, 0]);

    it.publish("unread", 1);
    assert!(
        it.expect(412, "DELETE unread/truncate")
            .to_string()
            .contains("no subscription")
    );
}

#[test]
fn new_and_recreated_partitions_get_what_a_subscription_has_on_all_others() {
    let it = start();
    it.run("PUT t/subscription/other");
    for sub in ["t/subscription/s", "t-partition-0/subscription/other"] {
        it.run(&format!(r#"PUT {sub}/properties {{"k":"v"}}"#));
        it.run(&format!(
            r#"POST {sub}/dispatchRate {{"dispatchThrottlingRateInMsg":7}}"#
        ));
        it.run(&format!("POST {sub}/pause"));
    }
    it.run("POST t/partitions 3");
    it.run("DELETE t-partition-1");
    let check = |it: &Fixture| {
        for partition in ["t-partition-1", "t-partition-2"] {
            let new = format!("{partition}/subscription");
            assert_eq!(it.get(&format!("{new}/s/properties")), json!({ "k": "v" }));
            assert_eq!(
                it.get(&format!("{new}/s/dispatchRate"))["dispatchThrottlingRateInMsg"],
                7
            );
            assert_eq!(it.get(&format!("{new}/other/properties")), json!({}));
            assert!(it.get(&format!("{new}/other/dispatchRate")).is_null());
            let stats = it.get(&format!("{partition}/stats"));
            let paused =
                ["s", "other"].map(|name| &stats["subscriptions"][name]["pelton"]["paused"]);
            assert_eq!(paused, [true, false]);
        }
    };
    check(&it);
    check(&it.restart(&[]));
}

#[test]
fn a_policy_reads_back_as_it_was_set_on_each_partition_of_both_domains() {
    let it = Fixture::start();
    let value = json!({ "active": false, "tickTime": 2000, "maxDeliveryDelayInMillis": 5 });
    for domain in ["persistent", "non-persistent"] {
        let topic = format!("/admin/v2/{domain}/public/default/t");
        it.run(&format!("PUT {topic}/partitions 2"));
        it.run(&format!("POST {topic}/delayedDelivery {value}"));
        assert_eq!(it.get(&format!("{topic}/delayedDelivery")), value);
        assert_eq!(
            it.get(&format!("{topic}-partition-1/delayedDelivery?applied=true")),
            value
        );
    }
}
