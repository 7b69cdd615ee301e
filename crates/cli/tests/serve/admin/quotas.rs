//! Size and age quotas.

use pelton_testkit::wait_until;
use serde_json::{Value, json};

use super::fixture::{Fixture, NAMESPACE};

const SIZE: &str = "backlogQuota?backlogQuotaType=destination_storage";
const AGE: &str = "backlogQuota?backlogQuotaType=message_age";
const EVICT: &str = "consumer_backlog_eviction";

fn quota(size: i64, seconds: i64, policy: &str) -> Value {
    json!({ "limitSize": size, "limitTime": seconds, "policy": policy })
}

#[test]
fn a_size_quota_ignores_limit_time() {
    let it = Fixture::start();
    it.subscribe("t");
    it.run(&format!(
        "POST {NAMESPACE}/{SIZE} {}",
        quota(1 << 30, 0, EVICT)
    ));
    it.publish("t", 20);
    assert_eq!(it.backlog("t"), 20);
    it.run(&format!("POST t/{AGE} {}", quota(0, 3600, EVICT)));
    it.publish("t", 20);
    assert_eq!(it.backlog("t"), 40);
}

#[test]
fn the_other_limit_of_a_type_is_read_back_and_has_no_effect() {
    let it = Fixture::start();
    it.subscribe("t");
    let (size, age) = (
        quota(1 << 30, 0, EVICT),
        quota(0, 3600, "producer_exception"),
    );
    it.run(&format!("POST t/{SIZE} {size}"));
    assert_eq!(
        it.get("t/backlogQuotaMap"),
        json!({ "destination_storage": size })
    );
    it.run(&format!("POST t/{AGE} {age}"));
    let it = it.restart(&[]);
    let both = json!({ "destination_storage": size, "message_age": age });
    assert_eq!(it.get("t/backlogQuotaMap"), both);
    assert_eq!(it.get("t/backlogQuota"), quota(1 << 30, 3600, EVICT));
    it.publish("t", 20);
    assert_eq!(it.backlog("t"), 20);

    it.run(&format!(
        "POST t/backlogQuota {}",
        quota(1 << 30, 60, EVICT)
    ));
    it.run(&format!("DELETE t/{AGE}"));
    assert_eq!(it.get(&format!("t/{SIZE}")), quota(1 << 30, -1, EVICT));
}

#[test]
fn types_are_set_inherited_and_removed_independently() {
    let it = Fixture::start();
    it.run("PUT t");
    let size = quota(1024, -1, "producer_request_hold");
    let age = quota(-1, 60, EVICT);
    let both = json!({ "destination_storage": size, "message_age": age });
    let mut java = size.clone();
    java["limit"] = json!(1024);
    for (scope, removed, left) in [
        (NAMESPACE, SIZE, "message_age"),
        ("t", AGE, "destination_storage"),
    ] {
        it.run(&format!("POST {scope}/{SIZE} {java}"));
        it.run(&format!("POST {scope}/{AGE} {age}"));
        assert_eq!(it.get(&format!("{scope}/backlogQuotaMap")), both);
        it.run(&format!("DELETE {scope}/{removed}"));
        assert_eq!(
            it.get(&format!("{scope}/backlogQuotaMap")),
            json!({ left: both[left] })
        );
    }
    it.expect(412, "DELETE t/backlogQuota?backlogQuotaType=age");
    it.expect(412, &format!(r#"POST t/{AGE} {{"limitSize":1}}"#));
    assert_eq!(it.restart(&[]).get("t/backlogQuotaMap?applied=true"), both);
}

#[test]
fn each_type_keeps_its_action_after_a_restart_and_a_move() {
    let it = Fixture::start();
    let refuse = "producer_exception";
    let hold = "producer_request_hold";
    let cases = [
        ("old-evicts", (1 << 30, refuse), (0, EVICT), None),
        ("large-evicts", (0, EVICT), (3600, refuse), None),
        (
            "old-refuses",
            (1 << 30, EVICT),
            (0, refuse),
            Some("ExceededException"),
        ),
        (
            "large-holds",
            (1, hold),
            (3600, EVICT),
            Some("ExceededError"),
        ),
        (
            "old-holds",
            (1 << 30, refuse),
            (0, hold),
            Some("ExceededError"),
        ),
    ];
    for (topic, size, age, _) in cases {
        it.subscribe(topic);
        it.run(&format!(
            "POST {topic}/{SIZE} {}",
            quota(size.0, -1, size.1)
        ));
        it.run(&format!("POST {topic}/{AGE} {}", quota(-1, age.0, age.1)));
    }
    let it = it.restart(&[]);
    for (topic, _, _, refusal) in cases {
        it.run(&format!("PUT {topic}/unload"));
        it.publish(topic, 1);
        if let Some(code) = refusal {
            let error = it.client().produce(topic, 1, "p").unwrap_err();
            assert!(error.contains(code), "{topic}: {error}");
        }
        wait_until(|| it.backlog(topic) == u8::from(refusal.is_some()));
    }
}

#[test]
fn quotas_stored_without_a_type_still_load() {
    let stored = |seconds| json!({ "backlogQuota": quota(1 << 30, seconds, EVICT) }).to_string();
    let it = Fixture::start().restart(&[
        ("policies/public/default", &stored(60)),
        ("policies/persistent://public/default/t", &stored(0)),
    ]);
    let path = format!("{NAMESPACE}/backlogQuota");
    assert_eq!(it.get(&path), quota(1 << 30, 60, EVICT));
    it.run(&format!("DELETE {NAMESPACE}/{SIZE}"));
    assert_eq!(it.get(&path), quota(-1, 60, EVICT));
    it.subscribe("t");
    it.publish("t", 20);
    assert_eq!(it.backlog("t"), 20);
}

#[test]
fn a_copy_of_a_namespace_has_the_same_limits() {
    let it = Fixture::start();
    for (n, (size, seconds)) in [(1 << 30, 1), (1 << 30, 0), (-1, 0), (0, 1)]
        .into_iter()
        .enumerate()
    {
        let given = quota(size, seconds, EVICT);
        it.run(&format!("POST {NAMESPACE}/{SIZE} {given}"));
        let map = it.get(&format!("{NAMESPACE}/backlogQuotaMap"));
        assert_eq!(map["destination_storage"], given);
        let [by_document, by_map] = ["document", "map"].map(|how| format!("{NAMESPACE}-{how}{n}"));
        it.run(&format!("PUT {by_document} {}", it.get(NAMESPACE)));
        it.run(&format!("PUT {by_map}"));
        it.run(&format!("POST {by_map}/backlogQuotaMap {map}"));
        for scope in [NAMESPACE, &by_document, &by_map] {
            let limits = it.get(&format!("{scope}/backlogQuota"));
            assert_eq!(limits, quota(size, -1, EVICT), "{scope}");
        }
    }
}
