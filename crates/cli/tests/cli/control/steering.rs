//! Pauses, the limits of keys and retries, through the control socket and through the admin API.

use std::time::Duration;

use pelton::server::Server;
use pelton::{Message, SharedConsumer, Topic};
use pelton_testkit::{TIMEOUT, wait_until};

use super::fixture::{Cli, assert_has, small};

const HOUR: Duration = Duration::from_secs(3_600);
/// It has the characters that a URL treats specially.
const KEY: &str = "a+b&c/é%20";

fn send(topic: &Topic, key: &str, payloads: &[&str]) {
    let sender = topic.sender().open().unwrap();
    (payloads.iter()).for_each(|it| _ = sender.store(Message::new(it).key(key)).unwrap());
}

fn next(pool: &mut SharedConsumer, payload: &str) -> pelton::Delivery {
    let job = pool.recv_timeout(TIMEOUT).unwrap().unwrap();
    assert_eq!(job.messages().next().unwrap().payload, payload.as_bytes());
    job
}

fn steer(cli: &Cli, topic: &Topic) {
    let pool = topic
        .subscribe("s")
        .key_concurrency(1)
        .redelivery_backoff(HOUR, HOUR);
    let (mut pool, t) = (pool.open_shared().unwrap(), topic.name());
    let run = |verb: &str, rest: &str| cli.ok(format!("subscriptions {verb} {t} s {rest}").trim());
    let explains = |text: &str| wait_until(|| cli.ok(&format!("explain {t}")).contains(text));
    let peek = |rest: &str| {
        let all = cli.json(&format!("peek {t} s {rest}"));
        let all = all.as_array().unwrap().iter();
        Vec::from_iter(all.flat_map(|it| it["messages"].as_array().unwrap().clone()))
    };

    run("pause", "--for 2d");
    explains("paused by an operator for another 17");
    assert_has(
        &run("pause", &format!("--key {KEY} --for 1h")),
        &["paused key", KEY],
    );
    run("resume", "");
    send(topic, KEY, &["1", "2", "3", "4"]);
    send(topic, "other", &["free"]);
    next(&mut pool, "free").ack();
    explains(&format!(
        "4 job(s) with key {KEY:?} wait, because it is paused for another 3"
    ));
    wait_until(|| cli.ok("top").contains("because it is paused"));

    let jobs = Vec::from_iter(peek("-n 9").into_iter().filter(|it| it["key"] == KEY));
    run("set-key-rate", &format!("{KEY} 1/1h,3"));
    run("set-key-concurrency", &format!("{KEY} 2"));
    run("resume", &format!("--key {KEY}"));
    let (first, second) = (next(&mut pool, "1"), next(&mut pool, "2"));
    explains("its concurrency is overridden to 2");
    first.nack();
    second.ack();
    next(&mut pool, "3").ack();
    explains("wait for its overridden rate");

    run("set-key-rate", &format!("{KEY} default"));
    next(&mut pool, "4").ack();
    run("set-key-concurrency", &format!("{KEY} default"));
    assert_eq!(run("retry-now", "--key other"), "made 0 jobs due\n");
    assert_eq!(
        cli.json(&format!("subscriptions retry-now {t} s --key {KEY}"))["retried"],
        1
    );
    next(&mut pool, "1").nack();
    wait_until(|| peek("-n 9").iter().any(|it| it["state"] == "backing off"));
    let (own, id) = (
        topic.partitions()[topic.partition_of(KEY)].name(),
        jobs[0]["id"].as_str().unwrap(),
    );
    assert_eq!(
        cli.ok(&format!("subscriptions retry-now {own} s --id {id}")),
        "made 1 job due\n"
    );
    next(&mut pool, "1").ack();

    cli.fails(
        &format!("subscriptions retry-now {t} s --id {id}"),
        "has partitions, and an id belongs to one",
    );
    cli.fails(&format!("subscriptions pause {t} typo --key k"), "typo");
    cli.fails(&format!("subscriptions set-key-rate {t} s k 10"), "10/1s");
    cli.fails(
        &format!("subscriptions set-key-concurrency {t} s k 0"),
        "at least 1",
    );
    let _consumer = topic.subscribe("plain").open().unwrap();
    cli.fails(
        &format!("subscriptions pause {t} plain --key k"),
        "not keyed pools",
    );
}

#[test]
fn a_running_program_and_a_server_obey_the_same_commands() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).control(true).open().unwrap();
    let [first, second] = ["t1", "t2"].map(|it| engine.topic(it).open_partitioned(2).unwrap());
    let server = Server::builder()
        .admin("127.0.0.1:0")
        .start(&engine)
        .unwrap();
    steer(&Cli::dir(dir.path()), &first);
    steer(&Cli::url(server.admin_addr().unwrap()), &second);
}
