//! Finding single messages.

use pelton_testkit::{Request, Response, send_frame_with, wait_until};
use pelton_wire::{Batch, KeyValue, MessageMetadata, Values};
use serde_json::json;

use super::fixture::Fixture;

fn payload(it: &Fixture, route: &str) -> Vec<u8> {
    let path = format!("/admin/v2/persistent/public/default/t/{route}");
    let Response { head, body, .. } = it.server.send(Request::new("GET", &path));
    assert!(
        head.starts_with("HTTP/1.1 200"),
        "{route}: {}",
        String::from_utf8_lossy(&body)
    );
    body
}

#[test]
fn places_count_entries_from_either_end_and_across_restarts() {
    let it = Fixture::start();
    it.subscribe("t");
    it.publish("t", 2);
    let it = it.restart(&[]);
    let mut client = it.client();
    client.produce("t", 1, "batches").unwrap();
    for (sequence_id, messages) in [(2, 7), (3, 1), (4, 5)] {
        let metadata = MessageMetadata {
            sequence_id,
            num_messages_in_batch: Some(messages),
            ..MessageMetadata::default()
        };
        client.write(&send_frame_with(1, metadata, &[sequence_id as u8]));
        client.receipt(sequence_id);
    }
    assert_eq!(it.get("t/lastMessageId")["batchIndex"], 4);
    for place in 1..=5 {
        let examine = |end| {
            payload(
                &it,
                &format!("examinemessage?initialPosition={end}&messagePosition={place}"),
            )
        };
        assert_eq!(
            [examine("earliest"), examine("latest")],
            [[place - 1], [5 - place]]
        );
        assert_eq!(
            payload(&it, &format!("subscription/s/position/{place}")),
            [place - 1]
        );
    }
    for (status, route) in [
        (404, "examinemessage?messagePosition=6"),
        (
            404,
            "examinemessage?initialPosition=earliest&messagePosition=6",
        ),
        (412, "examinemessage?initialPosition=middle"),
        (404, "subscription/s/position/6"),
        (404, "subscription/missing/position/1"),
        (412, "subscription/s/position/0"),
        (
            404,
            "ledger/18446744073709551615/entry/18446744073709551615",
        ),
    ] {
        it.expect(status, &format!("GET t/{route}"));
    }
    assert_eq!(it.backlog("t"), 15);
    wait_until(|| it.get("t/subscriptions") == json!(["s"]));
}

#[test]
fn java_gets_properties_in_a_batch_and_others_in_a_header() {
    let it = Fixture::start();
    let mut client = it.client();
    client.produce("t", 1, "p").unwrap();
    let properties = [KeyValue {
        key: b"k",
        value: "ü\r\n".as_bytes(),
    }];
    let metadata = MessageMetadata {
        properties: Values::new(&properties),
        partition_key: Some(b"a\r\nb: c"),
        ..MessageMetadata::default()
    };
    client.write(&send_frame_with(1, metadata, b"text"));
    client.receipt(0);
    let path = "/admin/v2/persistent/public/default/t/examinemessage";
    let Response { head, body, .. } = it.server.send(Request::new("GET", path));
    assert!(
        head.contains(r#"x-pulsar-property: {"k":"\u00fc\r\n"}"#) && !head.contains("b: c"),
        "{head}"
    );
    assert_eq!(body, b"text");
    let request = Request::new("GET", path).header("user-agent", "Pulsar-Java-v4.2.4");
    let Response { head, body, .. } = it.server.send(request);
    assert!(head.contains("x-pulsar-num-batch-message: 1\r\n"), "{head}");
    let single = Batch::new(&body, 1).next().unwrap().unwrap();
    assert_eq!(single.payload, b"text");
    assert_eq!(Vec::from_iter(single.metadata.properties), properties);
}

#[test]
fn a_read_that_would_hang_or_write_is_refused() {
    let it = Fixture::start();
    it.publish("t", 1);
    it.run("POST t/dispatchPaused true");
    assert!(
        it.expect(412, "GET t/examinemessage")
            .to_string()
            .contains("dispatchPaused")
    );
    it.run("DELETE t/dispatchPaused");
    it.run("POST t/deadLetter {}");
    assert_eq!(payload(&it, "examinemessage"), [0]);
    it.run(r#"POST t/deadlineAction "deadLetter""#);
    assert!(
        it.expect(412, "GET t/examinemessage")
            .to_string()
            .contains("deadlineAction")
    );
    it.expect(412, "GET t/messageid/0");
    it.expect(200, "GET t/lastMessageId");
}

#[test]
fn expiry_by_id_includes_that_message() {
    let it = Fixture::start();
    it.subscribe("t");
    it.publish("t", 3);
    let mut id = it.get("t/messageid/0");
    id["excluded"] = true.into();
    it.expect(412, &format!("POST t/subscription/s/expireMessages {id}"));
    it.expect(412, "POST t/subscription/s/expireMessages");
    let ledger = id["ledgerId"].as_u64().unwrap() + 999;
    it.expect(
        412,
        &format!(r#"POST t/subscription/s/expireMessages {{"ledgerId":{ledger},"entryId":0}}"#),
    );
    id["excluded"] = false.into();
    it.run(&format!("POST t/subscription/s/expireMessages {id}"));
    assert_eq!(it.backlog("t"), 2);
    assert_eq!(payload(&it, "subscription/s/position/1"), [1]);
}
