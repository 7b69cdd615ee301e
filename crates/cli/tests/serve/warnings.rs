//! Warnings about requests that the server accepts for compatibility with Pulsar.
//!
//! Each test first does what must not be warned of, so that a needless line would come first.

use pelton_testkit::Server;
use pelton_wire::commands::{AckType, SubType};
use serde_json::json;

const NAMESPACE: &str = "/admin/v2/namespaces/public/default";
const TOPICS: &str = "/admin/v2/persistent/public/default";

#[track_caller]
fn assert_next(server: &Server, event: &str, text: &str) {
    let line = server.expect_log(&[event]);
    assert!(line.contains(text), "{line}");
}

#[test]
fn ignored_acks_parameters_and_parts_of_policies_are_logged() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 1);
    let set = |tick: u32, rate: f64, seconds: u32| {
        let post = |route, body: serde_json::Value| {
            server.post(&format!("{NAMESPACE}/{route}"), &body.to_string())
        };
        post(
            "delayedDelivery",
            json!({ "active": true, "tickTime": tick }),
        );
        post(
            "persistence",
            json!({
                "bookkeeperEnsemble": 1, "bookkeeperWriteQuorum": 1, "bookkeeperAckQuorum": 1,
                "managedLedgerMaxMarkDeleteRate": rate,
            }),
        );
        post(
            "backlogQuota",
            json!({ "limitSize": 9_000, "limitTime": 600 }),
        );
        post(
            "backlogQuota?backlogQuotaType=destination_storage",
            json!({ "limitSize": 9_000, "limitTime": seconds }),
        );
    };
    set(1_000, 0.0, 0);
    server.get(&format!(
        "{TOPICS}/t/subscriptions?authoritative=true&newer=false&peltonRedirected=true"
    ));

    client.flow(2, 1);
    let id = client.receive_id();
    for _logged_once in 0..2 {
        assert_eq!(client.try_ack(2, AckType::Cumulative, &[id]), None);
    }
    server.get(&format!("{TOPICS}/t/subscriptions?froce=true"));
    set(5_000, 2.0, 60);
    for text in [
        "cumulative",
        "froce",
        "tickTime",
        "MarkDeleteRate",
        "limitTime",
    ] {
        assert_next(&server, "option_ignored", text);
    }
}
