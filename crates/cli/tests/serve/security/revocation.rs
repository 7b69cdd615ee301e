//! A role that loses a right loses the producers and consumers that needed it.

use pelton_testkit::Client;
use pelton_wire::commands::{AccessMode, CloseProducer, Command, Producer, SubType};

use super::TokenServer;

const NAMESPACE: &str = "namespaces/acme/ns/permissions/app";
const TOPIC: &str = "acme/ns/t";
const BOTH: &str = r#"["produce","consume"]"#;

fn admin(it: &TokenServer, method: &str, path: &str, body: &str) {
    let root = format!("Bearer {}", it.token("root"));
    let (status, text) = it.request(method, &format!("/admin/v2/{path}"), &root, body);
    assert_eq!(status, 204, "{method} {path}: {text}");
}

/// Opens the producer 1 and the consumer 2, which has permits.
fn attach(it: &TokenServer, role: &str, topic: &str) -> Client {
    let mut client = it.client(role);
    client.produce(topic, 1, role).unwrap();
    client.subscribe(topic, role, SubType::Shared, 2).unwrap();
    client.flow(2, 100);
    client.ping();
    client
}

/// Returns the id of the next producer or consumer that the server closes. No message may pass before.
fn next_closed(client: &mut Client) -> u64 {
    client.expect("a close", |command| match command {
        Command::CloseProducer(it) => Some(it.producer_id),
        Command::CloseConsumer(it) => Some(it.consumer_id),
        Command::Message(_) | Command::SendReceipt(_) => panic!("{command:?} without the right"),
        _ => None,
    })
}

#[track_caller]
fn assert_denied(result: Result<(), String>) {
    let reason = result.expect_err("the role lacks the right");
    assert!(reason.starts_with("Authorization"), "{reason}");
}

#[test]
fn no_message_passes_after_any_kind_of_revocation() {
    let on_topic = "persistent/acme/ns/t/permissions/app";
    let tenant = r#"{"adminRoles":["app"]}"#;
    for (path, grant, method, revocation) in [
        (NAMESPACE, BOTH, "DELETE", ""),
        (NAMESPACE, BOTH, "POST", r#"["admin"]"#),
        (on_topic, BOTH, "DELETE", ""),
        ("tenants/acme", tenant, "POST", "{}"),
    ] {
        let it = TokenServer::start(&["--shards=2", "--balance=false"]);
        admin(&it, "PUT", "tenants/acme", "{}");
        admin(&it, "PUT", "persistent/acme/ns/t/partitions", "2");
        admin(&it, "POST", path, grant);
        let topics = [0, 1].map(|index| format!("{TOPIC}-partition-{index}"));
        let pairs = topics
            .each_ref()
            .map(|topic| ["app", "root"].map(|role| attach(&it, role, topic)));
        admin(&it, method, path, revocation);
        for (topic, [mut app, mut root]) in topics.iter().zip(pairs) {
            app.publish(1, 0, b"revoked");
            root.publish(1, 0, b"secret");
            assert_eq!(root.receive(), b"secret", "{path}");
            let mut closed = [(); 2].map(|()| next_closed(&mut app));
            closed.sort_unstable();
            assert_eq!(closed, [1, 2], "{path}");
            assert_denied(app.produce(topic, 1, "app"));
            assert_denied(app.subscribe(topic, "app", SubType::Shared, 2));
        }
    }
}

#[test]
fn only_what_needed_the_right_is_closed_and_its_messages_stay() {
    let it = TokenServer::start(&[]);
    admin(&it, "POST", NAMESPACE, BOTH);
    let mut app = attach(&it, "app", TOPIC);
    app.publish(1, 0, b"unacked");
    assert_eq!(app.receive(), b"unacked");
    admin(&it, "POST", NAMESPACE, r#"["produce"]"#);
    app.expect("the consumer's close", |it| {
        matches!(it, Command::CloseConsumer(_)).then_some(())
    });
    app.publish(1, 1, b"later");
    app.receipt(1);
    let mut root = it.client("root");
    root.subscribe(TOPIC, "app", SubType::Shared, 2).unwrap();
    root.flow(2, 2);
    assert_eq!(
        [root.receive(), root.receive()],
        [&b"unacked"[..], b"later"]
    );
}

#[test]
fn a_producer_that_waited_for_its_turn_is_refused() {
    let it = TokenServer::start(&[]);
    admin(&it, "POST", NAMESPACE, BOTH);
    let [mut root, mut app] = ["root", "app"].map(|role| it.client(role));
    root.produce(TOPIC, 1, "first").unwrap();
    app.send(Producer {
        topic: TOPIC,
        producer_access_mode: Some(AccessMode::WaitForExclusive),
        ..Producer::default()
    });
    app.expect("a place in the queue", |command| match command {
        Command::ProducerSuccess(it) => (it.producer_ready == Some(false)).then_some(()),
        _ => None,
    });
    admin(&it, "DELETE", NAMESPACE, "");
    root.send(CloseProducer {
        producer_id: 1,
        ..CloseProducer::default()
    });
    assert_denied(app.response(0));
}
