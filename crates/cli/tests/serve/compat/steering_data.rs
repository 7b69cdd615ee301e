//! The overrides of keys, a pause with an end, a time for ids and the owner of a dead-letter topic are kept.

use std::path::Path;
use std::time::Duration;

use pelton::consumers::{Jobs, Pause};
use pelton::policy::DispatchRate;
use pelton::{Engine, SharedConsumer, Topic};
use pelton_testkit::TIMEOUT;

use super::keyed_data::{receive, send};
use super::{YEAR_2200_MS, library, open, unpack_from};

const ID_TIME: Duration = Duration::from_hours(24);

/// Two subscriptions whose dead-letter topics would have the same name.
const SOURCES: [(&str, &str); 2] = [("acme", "eu-billing"), ("acme-eu", "billing")];

fn pool(topic: &Topic) -> SharedConsumer {
    let builder = topic.subscribe("s").key_concurrency(1);
    builder.open_shared().unwrap()
}

/// Rejects a message, and returns the payloads of all the subscription's dead letters.
fn give_up(engine: &Engine, (topic, subscription): (&str, &str), payload: &str) -> Vec<Vec<u8>> {
    let topic = open(engine, topic);
    let mut consumer = topic.subscribe(subscription).open().unwrap();
    send(&topic, payload);
    consumer.recv_message().unwrap().reject();
    let page = topic.peek_dead_letters(subscription, Jobs::All, None, 10);
    Vec::from_iter(page.unwrap().messages.into_iter().map(|it| it.payload))
}

pub(super) fn write(data: &Path) {
    let engine = library(data).open().unwrap();
    let jobs = open(&engine, "jobs");
    jobs.set_id_time(ID_TIME).unwrap();
    pool(&jobs).close().unwrap();
    drop(jobs.subscribe("held").open().unwrap());
    let daily = DispatchRate {
        period_s: 86_400,
        ..DispatchRate::messages_per_second(1)
    };
    jobs.set_key_paused("s", "a", true).unwrap();
    jobs.set_key_concurrency("s", "b", Some(2)).unwrap();
    jobs.set_key_rate("s", "c", Some(daily)).unwrap();
    jobs.set_paused("held", Pause::UntilMs(YEAR_2200_MS))
        .unwrap();
    send(&jobs, "a1");
    give_up(&engine, SOURCES[0], "first");
    assert!(engine.shutdown(TIMEOUT).clean);
}

#[test]
fn the_fixture_keeps_the_overrides_of_its_keys() {
    let data = unpack_from("format-6", "steering");
    let engine = library(data.path()).open().unwrap();
    let jobs = open(&engine, "jobs");
    let mut pool = pool(&jobs);
    send(&jobs, "b1 b2 b3");
    let _running = ["b1", "b2"].map(|it| receive(&mut pool, it));
    send(&jobs, "c1 c2");
    receive(&mut pool, "c1").ack();
    // A job that could start too early would come before this one.
    send(&jobs, "d1");
    receive(&mut pool, "d1").ack();
    jobs.set_key_paused("s", "a", false).unwrap();
    receive(&mut pool, "a1").ack();
    jobs.set_key_rate("s", "c", None).unwrap();
    receive(&mut pool, "c2").ack();
}

#[test]
fn the_fixture_keeps_its_pause_its_id_time_and_the_owner_of_its_letters() {
    let data = unpack_from("format-6", "steering");
    let engine = library(data.path()).open().unwrap();
    let jobs = open(&engine, "jobs");
    let window = jobs.policy().unwrap().id_window;
    assert_eq!(window.millis.map(Duration::from_millis), Some(ID_TIME));
    let _consumer = jobs.subscribe("held").open().unwrap();
    let explained = serde_json::to_string(&engine.explain().unwrap()).unwrap();
    let until = format!(r#""untilUnixMs":{YEAR_2200_MS}"#);
    assert!(explained.contains(&until), "{explained}");

    assert_eq!(give_up(&engine, SOURCES[1], "other"), [b"other"]);
    let letters = open(&engine, "acme-eu-billing-DLQ");
    let page = letters.peek("dlq", Jobs::All, None, 10).unwrap();
    let payloads = Vec::from_iter(page.messages.iter().map(|it| &it.payload));
    assert_eq!(payloads, [b"first"]);
}
