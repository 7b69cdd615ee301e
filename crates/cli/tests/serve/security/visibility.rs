//! A role learns only the names in its own namespaces.

use pelton_testkit::{send_frame, wait_until};
use pelton_wire::commands::SubType;

use super::TokenServer;

const GRANT: &str = "/admin/v2/namespaces/acme/granted/permissions/reader";

const LISTINGS: [&str; 5] = [
    "/metrics",
    "/pelton/overview",
    "/pelton/explain",
    "/admin/v2/tenants",
    "/admin/v2/namespaces/acme",
];

#[test]
fn reports_and_lists_have_only_the_namespaces_of_the_role() {
    let fixture = TokenServer::start(&[]);
    let [root, reader, stranger] =
        ["root", "reader", "stranger"].map(|role| format!("Bearer {}", fixture.token(role)));
    let mut client = fixture.client("root");
    for (topic, id) in ["acme/granted/t", "acme/hidden/t", "hidden/ns/t"]
        .into_iter()
        .zip(1..)
    {
        client
            .subscribe(topic, "s", SubType::Shared, 10 + id)
            .unwrap();
        client.produce(topic, id, "p").unwrap();
        client.publish(id, 0, b"backlog");
        client.receipt(0);
    }
    let partitioned = "/admin/v2/persistent/hidden/ns/p/partitions";
    assert_eq!(fixture.request("PUT", partitioned, &root, "2").0, 204);
    assert_eq!(
        fixture.request("POST", GRANT, &root, r#"["consume"]"#).0,
        204
    );
    let get = |path: &str, auth: &str| fixture.request("GET", path, auth, "");
    for path in LISTINGS {
        let (status, body) = get(path, &reader);
        assert!(status == 200 && body.contains("acme"), "{path}: {body}");
        assert!(!body.contains("hidden"), "{path}: {body}");
        let (_, body) = get(path, &stranger);
        assert!(
            !body.contains("acme/") && !body.contains("hidden"),
            "{path}: {body}"
        );
        assert!(get(path, &root).1.contains("hidden"), "{path}");
    }
    // This message of `hidden/ns/t` has waited for permits during the requests above.
    client.flow(13, 1);
    let id = client.receive_id();
    client.ack(13, id);
    assert!(get("/pelton/trace", &root).1.contains("hidden"));
    assert!(!get("/pelton/trace", &reader).1.contains("hidden"));
    for route in ["explain", "trace"] {
        let statuses = ["granted/t", "hidden/t", "hidden/missing"]
            .map(|topic| get(&format!("/pelton/{route}?topic=acme/{topic}"), &reader).0);
        assert_eq!(statuses, [200, 403, 403], "{route}");
    }
    assert_eq!(fixture.request("DELETE", GRANT, &root, "").0, 204);
    assert!(!get("/metrics", &reader).1.contains("acme"));
}

#[test]
fn the_reason_for_a_wait_does_not_name_the_topic_of_another_tenant() {
    let fixture = TokenServer::start(&["--memory-backlog-bytes=1MiB"]);
    let [root, reader] = ["root", "reader"].map(|role| format!("Bearer {}", fixture.token(role)));
    assert_eq!(fixture.request("POST", GRANT, &root, r#"["admin"]"#).0, 204);
    let _clients = [("hidden/ns/t", 700), ("acme/granted/t", 400)].map(|(topic, kib)| {
        let mut client = fixture.client("root");
        client.subscribe(topic, "s", SubType::Shared, 2).unwrap();
        client.produce(topic, 1, "p").unwrap();
        let frames = (0..kib / 50).map(|sequence| send_frame(1, sequence, &[0; 50 << 10]));
        client.write(&Vec::from_iter(frames).concat());
        if topic.starts_with("hidden") {
            (0..8).for_each(|sequence| client.receipt(sequence));
        }
        client
    });
    for route in ["subscription/s/explain", "stats"] {
        let path = format!("/admin/v2/persistent/acme/granted/t/{route}");
        let get = |auth| fixture.request("GET", &path, auth, "");
        wait_until(|| get(&root).1.contains("hidden"));
        let (status, body) = get(&reader);
        assert!(status == 200 && !body.contains("hidden"), "{route}: {body}");
    }
}
