//! Policy documents, the persistence policy and unsupported features, as admin tools use them.

use serde_json::{Value, json};

use super::fixture::{Fixture, NAMESPACE};

const NEW: &str = "/admin/v2/namespaces/public/new";

fn persistence([ensemble, write, ack]: [i32; 3]) -> Value {
    json!({
        "bookkeeperEnsemble": ensemble,
        "bookkeeperWriteQuorum": write,
        "bookkeeperAckQuorum": ack,
        "managedLedgerMaxMarkDeleteRate": 1.0,
    })
}

#[test]
fn a_single_server_accepts_only_one_copy() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    for scope in [NAMESPACE, "p"] {
        let path = format!("{scope}/persistence");
        assert!(it.get(&path).is_null());
        it.run(&format!("POST {path} {}", persistence([1; 3])));
        for (quorums, cause) in [([3, 3, 2], "one copy"), ([1, 2, 1], ">="), ([0; 3], ">= 1")] {
            let error = it.expect(400, &format!("POST {path} {}", persistence(quorums)));
            assert!(error.to_string().contains(cause), "{error}");
        }
        it.expect(412, &format!("POST {path} 3"));
        assert_eq!(it.get(&path), persistence([1; 3]));
    }
    it.expect(
        400,
        &format!(
            "PUT {NEW} {}",
            json!({ "persistence": persistence([2; 3]) })
        ),
    );
    it.expect(404, &format!("GET {NEW}"));
}

#[test]
fn the_policies_of_a_new_namespace_read_back_after_a_restart() {
    let rate = json!({ "subscribeThrottlingRatePerConsumer": 5, "ratePeriodInSecond": 9 });
    let document = json!({
        "autoSubscriptionCreationOverride": { "allowAutoSubscriptionCreation": false },
        "clusterSubscribeRate": { "pelton": rate },
        "is_allow_auto_update_schema": false,
        "max_consumers_per_topic": 3,
        "max_subscriptions_per_topic": 2,
        "max_topics_per_namespace": 1,
        "persistence": persistence([1; 3]),
        "schema_auto_update_compatibility_strategy": "Backward",
        "schema_validation_enforced": true,
    });
    let it = Fixture::start();
    it.run(&format!("PUT {NEW} {document}"));
    it.client().produce("public/new/t", 1, "p").unwrap();
    it.client().produce("public/new/u", 1, "p").unwrap_err();
    let it = it.restart(&[]);
    let stored = it.get(NEW);
    for (key, value) in document.as_object().unwrap() {
        assert_eq!(stored[key], *value, "{key}");
    }
    assert_eq!(it.get(&format!("{NEW}/subscribeRate")), rate);

    let unset = json!({
        "is_allow_auto_update_schema": true,
        "max_consumers_per_topic": -1,
        "persistence": { "bookkeeperEnsemble": 0 },
        "schema_validation_enforced": false,
    });
    it.run(&format!("PUT {NEW}er {unset}"));
    assert_eq!(it.get(&format!("{NEW}er/policies")), json!({}));
}

#[test]
fn missing_features_are_empty_or_refused_by_name() {
    let it = Fixture::start();
    for rules in ["failureDomains", "namespaceIsolationPolicies"] {
        let path = format!("/admin/v2/clusters/pelton/{rules}");
        assert_eq!(it.get(&path), json!({}));
        it.expect(404, &format!("GET {path}/a"));
        it.expect(405, &format!("POST {path}/a {{}}"));
        it.expect(404, &format!("GET /admin/v2/clusters/west/{rules}"));
    }
    it.expect(404, "GET /admin/v2/tenants/source/x");
    for (request, feature) in [
        ("GET /admin/v3/transactions/coordinators", "transactions"),
        ("GET /admin/v3/functions/public/default", "functions"),
        ("GET /admin/v2/worker/cluster", "functions"),
        ("GET /admin/v3/sinks/public/default", "connectors"),
        (&format!("GET {NAMESPACE}/bundles"), "bundles"),
        (
            &format!("PUT {NAMESPACE}/0x00000000_0xffffffff/split"),
            "bundles",
        ),
        (
            "GET /lookup/v2/topic/persistent/public/default/t/bundle",
            "bundles",
        ),
        (
            &format!(r#"POST {NAMESPACE}/replication ["west"]"#),
            "geo-replication",
        ),
        (
            "POST t/subscription/s/replicatedSubscriptionStatus true",
            "geo-replication",
        ),
        ("POST /admin/v2/clusters/pelton/peers []", "geo-replication"),
    ] {
        let error = it.expect(405, request);
        assert!(error.to_string().contains(feature), "{request}: {error}");
    }
}
