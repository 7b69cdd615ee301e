//! The times, owners and publishers in statistics, and their totals over partitions.

use std::ops::RangeInclusive;
use std::time::{SystemTime, UNIX_EPOCH};

use pelton_testkit::{Client, wait_until};
use pelton_wire::commands::{AccessMode, Producer, SubType};
use serde_json::{Value, json};

use super::fixture::Fixture;

/// A shard does not read the wall clock in every turn.
const SLACK_MS: i64 = 50;

/// Runs `action`, and returns a period around it that overlaps no other.
fn during(action: impl FnOnce()) -> RangeInclusive<i64> {
    let now_ms = || {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_millis() as i64
    };
    let start = now_ms();
    wait_until(|| now_ms() > start + SLACK_MS);
    action();
    let end = now_ms() + SLACK_MS;
    wait_until(|| now_ms() > end);
    start..=end
}

#[track_caller]
fn assert_within(time: &Value, period: &RangeInclusive<i64>) {
    let is_within = time.as_i64().is_some_and(|ms| period.contains(&ms));
    assert!(is_within, "{time} is not in {period:?}");
}

fn column(list: &Value, field: &str) -> Value {
    let rows = list.as_array().unwrap().iter();
    rows.map(|row| row[field].clone()).collect()
}

fn produce_unnamed(client: &mut Client, topic: &str, id: u64, mode: AccessMode) {
    client.send(Producer {
        topic,
        producer_id: id,
        request_id: id,
        producer_access_mode: Some(mode),
        ..Producer::default()
    });
    client.response(id).unwrap();
}

#[test]
fn times_and_the_last_entry_survive_a_move_and_a_restart() {
    let it = Fixture::start();
    let created = during(|| it.run("PUT t/subscription/slow"));
    it.run("PUT t/subscription/s");
    let empty = it.get("t/stats?getEarliestTimeInBacklog=true");
    assert_eq!(empty["lastPublishTimeStamp"], 0);
    assert_eq!(empty["earliestMsgPublishTimeInBacklogs"], 0);
    let empty = it.get("t/internalStats");
    assert_eq!(empty["lastConfirmedEntry"], "-1:-1");
    assert_eq!(empty["cursors"]["s"]["markDeletePosition"], "-1:-1");
    let sent = [(); 3].map(|()| during(|| it.publish("t", 1)));
    it.run("POST t/subscription/s/skip/1");
    it.run("PUT t/subscription/empty");
    assert_eq!(it.get("t/stats")["earliestMsgPublishTimeInBacklogs"], 0);
    let id = it.get("t/lastMessageId");
    let last = format!("{}:{}", id["ledgerId"], id["entryId"]);
    let check = |it: &Fixture| {
        let stats = it.get("t/stats?getEarliestTimeInBacklog=true");
        let of =
            |name: &str| stats["subscriptions"][name]["earliestMsgPublishTimeInBacklog"].clone();
        assert_within(&stats["topicCreationTimeStamp"], &created);
        assert_within(&stats["earliestMsgPublishTimeInBacklogs"], &sent[0]);
        assert_within(&of("s"), &sent[1]);
        assert_eq!(of("empty"), -1);
        assert_within(&stats["lastPublishTimeStamp"], &sent[2]);
        assert_eq!(
            json!([stats["ownerBroker"]]),
            it.get("/admin/v2/brokers/pelton")
        );
        assert_eq!(it.get("t/internalStats")["lastConfirmedEntry"], last);
    };
    check(&it);
    it.run("PUT t/unload");
    check(&it);
    check(&it.restart(&[]));
}

#[test]
fn a_topic_that_keeps_nothing_has_a_publish_time() {
    let it = Fixture::start();
    let sent = during(|| it.publish("non-persistent://public/default/t", 1));
    let stats = it.get("/admin/v2/non-persistent/public/default/t/stats");
    assert_within(&stats["lastPublishTimeStamp"], &sent);
}

#[test]
fn expiry_is_dated_and_counted_but_a_skip_is_not() {
    let it = Fixture::start();
    it.run("PUT t/subscription/s");
    during(|| it.publish("t", 3));
    it.run("POST t/subscription/s/skip/1");
    assert_eq!(it.server.stat("lastExpireTimestamp"), 0);
    let by_request = during(|| it.run("POST t/subscription/s/expireMessages/0"));
    assert_within(&it.server.stat("lastExpireTimestamp"), &by_request);
    assert_eq!(it.server.stat("totalMsgExpired"), 2);
    it.run("POST t/messageTTL 1");
    let by_policy = during(|| {
        it.publish("t", 1);
        wait_until(|| it.server.stat("totalMsgExpired") == 3);
    });
    it.run("PUT t/unload");
    assert_within(&it.server.stat("lastExpireTimestamp"), &by_policy);
}

#[test]
fn a_producer_that_waits_for_access_is_no_publisher_yet() {
    let it = Fixture::start();
    let (mut first, mut second) = (it.client(), it.client());
    produce_unnamed(&mut first, "t", 1, AccessMode::Exclusive);
    produce_unnamed(&mut second, "t", 1, AccessMode::WaitForExclusive);
    let state = || {
        let stats = it.get("t/stats");
        let modes = column(&stats["publishers"], "accessMode");
        json!([modes, stats["waitingPublishers"], stats["topicEpoch"]])
    };
    assert_eq!(state(), json!([["Exclusive"], 1, 0]));
    drop(first);
    wait_until(|| state() == json!([["WaitForExclusive"], 0, 1]));
}

#[test]
fn a_client_of_many_partitions_is_listed_once_in_partition_order() {
    let it = Fixture::start();
    it.run("PUT p/partitions 12");
    let mut clients = Vec::new();
    for index in 0..12 {
        let (mut client, topic) = (it.client(), format!("p-partition-{index}"));
        client.produce(&topic, 1, "all").unwrap();
        for id in [2, 3] {
            produce_unnamed(&mut client, &topic, id, AccessMode::Shared);
            client
                .subscribe(&topic, "shard", SubType::Shared, id)
                .unwrap();
        }
        client
            .subscribe(&topic, "keys", SubType::KeyShared, 4)
            .unwrap();
        client.flow(2, 5);
        client.flow(3, 1 << 30);
        if [2, 10].contains(&index) {
            client.produce(&topic, 4, &index.to_string()).unwrap();
        }
        client.ping();
        clients.push(client);
    }
    let stats = it.get("p/partitioned-stats");
    let names = column(&stats["publishers"], "producerName");
    assert_eq!(names, json!(["all", names[1], names[2], "2", "10"]));
    let of = |sub: &str, field: &str| column(&stats["subscriptions"][sub]["consumers"], field);
    assert_eq!(of("shard", "availablePermits"), json!([60, i32::MAX]));
    assert_eq!(of("keys", "keyHashRangeArrays"), json!([[[0, 65_535]]]));
}

#[test]
fn the_times_of_a_partitioned_topic_are_the_first_or_last_of_any_partition() {
    let it = Fixture::start();
    let created = during(|| it.run("PUT p/partitions 2"));
    it.run("PUT p/subscription/s");
    during(|| it.run("POST p/partitions 3"));
    let sent = ["p-partition-2", "p-partition-1"].map(|name| during(|| it.publish(name, 1)));
    let stats = it.get("p/partitioned-stats?getEarliestTimeInBacklog=true");
    assert_within(&stats["topicCreationTimeStamp"], &created);
    assert_within(&stats["earliestMsgPublishTimeInBacklogs"], &sent[0]);
    assert_within(&stats["lastPublishTimeStamp"], &sent[1]);
    assert_eq!(stats.get("ownerBroker"), None);
}
