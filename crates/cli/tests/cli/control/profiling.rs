//! The command of the profiling guide names each cause of a slow service, after it has passed.

#![expect(
    clippy::disallowed_methods,
    reason = "the sleeps are the delays that the command must find"
)]

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::server::Server;
use pelton::{Durability, Engine, Topic, Verdict};
use pelton_sys::HeldSyncs;
use pelton_testkit::{TIMEOUT, binary, wait_until};

use super::fixture::{Cli, assert_has, backlog, output_of, small};
use crate::first_message::FirstMessage;

const GUIDE: &str = include_str!("../../../../../docs/measuring/PROFILING.md");

/// How long each cause lasts.
const INCIDENT: Duration = Duration::from_secs(2);

/// Sends jobs that sleep for `ms`, and returns the position of the last.
fn send(topic: &Topic, jobs: usize, ms: u16) -> String {
    let mut producer = topic.producer().open().unwrap();
    let receipts = Vec::from_iter((0..jobs).map(|_| producer.send(ms.to_le_bytes()).unwrap()));
    let positions = Vec::from_iter(receipts.into_iter().map(|it| it.wait().unwrap()));
    positions[jobs - 1].to_string()
}

/// Sends a job that the engine is sure to sample. The last sample of a burst can be far from its
/// end, but a stream is sampled in full once its messages are milliseconds apart.
fn send_sampled(topic: &Topic) {
    for _ in 0..2 {
        thread::sleep(Duration::from_millis(5));
        send(topic, 1, 0);
    }
}

/// Returns the row of the first table in `output` that has one of the `causes`. It must be the first
/// row, unless the host has held up another message for seconds too.
fn find_incident<'a>(output: &'a str, causes: &str) -> Option<&'a str> {
    let rows = output.lines().skip(1).take_while(|it| !it.is_empty());
    for (index, row) in rows.enumerate() {
        let mut cells = row.trim().split("  ");
        let (took, cause) = (cells.next()?, cells.next()?);
        if (index == 0 || took.ends_with(" s")) && causes.contains(&format!("`{cause}`")) {
            return Some(row);
        }
    }
    None
}

/// Runs a service with two workers through an incident, and returns its row in the output of the
/// guide's command. The guide must give the `remedy` for the cause in that row.
fn diagnose(
    durability: Durability,
    remedy: &str,
    incident: impl FnOnce(&Topic, (&Engine, &Path)),
) -> String {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("jobs.data");
    let builder = small(&data).control(true).flight_recorder(true);
    let engine = builder.open().unwrap();
    let topic = engine.topic("jobs").durability(durability).open().unwrap();
    let pool = topic.subscribe("workers").open_shared().unwrap();
    let workers = [pool.clone(), pool].map(|mut worker| {
        let work = move || {
            while let Ok(job) = worker.recv_message() {
                let ms = u16::from_le_bytes(job.payload().try_into().unwrap());
                thread::sleep(Duration::from_millis(ms.into()));
                job.ack();
            }
        };
        thread::Builder::new().spawn(work).unwrap()
    });
    let usual_load = || {
        send(&topic, 20, 0);
        wait_until(|| backlog(&topic) == 0);
    };
    usual_load();
    incident(&topic, (&engine, &data));
    usual_load();

    let line = GUIDE
        .lines()
        .find_map(|it| it.strip_prefix("$ pelton "))
        .unwrap();
    let text = output_of(
        Command::new(binary())
            .args(line.split(' '))
            .current_dir(&home),
    )
    .unwrap();
    println!("$ pelton {line}\n{text}");
    let advice = GUIDE.lines().find(|it| it.contains(remedy)).unwrap();
    let causes = advice.split('|').nth(1).unwrap();
    let row = find_incident(&text, causes)
        .unwrap_or_else(|| panic!("none of the slowest rows has the cause{causes}"));
    assert_has(row, &["jobs", "workers"]);
    engine.abort();
    workers.into_iter().for_each(|it| it.join().unwrap());
    row.to_owned()
}

#[test]
fn a_slow_job_is_named() {
    let mut position = String::new();
    let row = diagnose(Durability::Memory, "Look up the job", |topic, _| {
        position = send(topic, 1, INCIDENT.as_millis() as u16);
    });
    assert_has(&row, &["slow job", &format!(" {position} ")]);
}

#[test]
fn too_few_workers_are_named() {
    diagnose(Durability::Written, "Add workers", |topic, _| {
        send(topic, 200, INCIDENT.as_millis() as u16 / 100);
        send_sampled(topic);
    });
}

#[test]
fn a_rate_limit_is_named() {
    diagnose(Durability::Memory, "Raise the", |topic, _| {
        // Workers that a crowded host seldom runs must still be faster than the limit.
        let rate = DispatchRate::messages_per_second(10);
        topic.update_policy(|it| it.dispatch_rate = rate).unwrap();
        // The burst lets a second's worth pass at once.
        send(topic, 10 * (1 + INCIDENT.as_secs() as usize), 0);
        send_sampled(topic);
    });
}

/// Sends a job while the disk completes no sync. With `is_behind`, another topic has asked for one
/// well before.
fn diagnose_held_sync(is_behind: bool) {
    diagnose(
        Durability::Synced,
        "Check the disk",
        |topic, (engine, data)| {
            let mut producer = topic.producer().open().unwrap();
            let other = engine.topic("other").durability(Durability::Written);
            let mut buffered = other.open().unwrap().producer().open().unwrap();
            let unread = engine.topic("unread").open().unwrap();
            let mut synced = unread.producer().open().unwrap();
            let held = HeldSyncs::new(data);
            // After a buffered write, a commit needs the `fdatasync` that is held. The write
            // itself may be behind a held sync already, which does as well.
            let _ = buffered.send("x").unwrap().wait_timeout(INCIDENT);
            if is_behind {
                synced.send("x").unwrap();
                thread::sleep(INCIDENT / 4);
            }
            let receipt = producer.send([0; 2]).unwrap();
            thread::sleep(INCIDENT);
            assert!(receipt.try_get().is_none());
            drop(held);
        },
    );
}

#[test]
fn a_held_sync_is_named() {
    diagnose_held_sync(false);
}

/// The shard sleeps until the sync is over, and takes this job from its ring only then.
#[test]
fn a_held_sync_is_named_for_a_job_that_is_sent_during_it() {
    diagnose_held_sync(true);
}

#[test]
fn top_explain_and_peek_name_a_job_that_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).control(true).open().unwrap();
    let topic = engine.topic("jobs").open().unwrap();
    let mut worker = topic.subscribe("workers").open_shared().unwrap();
    let (id, cli) = (send(&topic, 1, 0), Cli::dir(dir.path()));
    let _job = worker.recv().unwrap();
    for command in ["top", "explain"] {
        let text = cli.ok(command);
        assert!(text.contains(&id) && !text.contains("caught"), "{text}");
    }
    assert_has(&cli.ok(&format!("peek jobs --id {id}")), &[&id, "started"]);
    assert_has(&cli.ok("peek jobs --id 0:99"), &["no unacked message"]);
    cli.fails("peek jobs --id 7", "LEDGER:ENTRY");
}

#[test]
fn one_command_names_the_stalls_of_fast_subscribers_beside_a_slow_one() {
    const STALLED: u8 = 100;
    let dir = tempfile::tempdir().unwrap();
    let builder = small(&dir.path().join("data")).control(true);
    let engine = builder.flight_recorder(true).open().unwrap();
    let topic = engine.topic("orders").durability(Durability::Memory);
    let topic = topic.open().unwrap();
    let work = |payload: &[u8]| {
        if payload == [STALLED] {
            thread::sleep(Duration::from_millis(20));
        }
        Verdict::Ack
    };
    let _risk = (topic.subscribe("risk"))
        .handler(move |it| work(it.messages().next().unwrap().payload))
        .unwrap();
    let [mut fast, mut slow] =
        ["fast", "slow\u{202e}"].map(|it| topic.subscribe(it).latency_histograms().open().unwrap());
    let (mut producer, mut stalled) = (topic.producer().open().unwrap(), String::new());
    for order in 0..=u8::MAX {
        let position = producer.send([order]).unwrap().wait().unwrap();
        if order == STALLED {
            stalled = format!(" {position} ");
        }
        let delivery = fast.recv_timeout(TIMEOUT).unwrap().unwrap();
        let _ = work(delivery.payload());
        delivery.ack();
    }
    for _ in 0..8 {
        let delivery = slow.recv_timeout(TIMEOUT).unwrap().unwrap();
        thread::sleep(Duration::from_millis(60));
        delivery.ack();
    }
    let server = Server::builder()
        .admin("127.0.0.1:0")
        .start(&engine)
        .unwrap();
    let trace = format!("trace {}", dir.path().join("trace.json").display());
    for cli in [
        Cli::dir(&dir.path().join("data")),
        Cli::url(server.admin_addr().unwrap()),
    ] {
        let has_row = |text: &str, parts: [&str; 3]| {
            text.lines()
                .any(|row| parts.iter().all(|it| row.contains(it)))
        };
        let all = cli.ok(&trace);
        println!("{all}");
        assert!(has_row(&all, ["slow job", " fast ", &stalled]), "{all}");
        assert!(has_row(&all, ["slow handler", " risk ", &stalled]), "{all}");
        assert!(
            has_row(&all, ["slow job", "orders", r"slow\u{202e}"]),
            "{all}"
        );
        for filter in ["--topic orders --subscription fast", "--subscription fast"] {
            let own = cli.ok(&format!("{trace} {filter}"));
            assert!(has_row(&own, ["slow job", " fast ", &stalled]), "{own}");
            assert!(!own.contains(" risk ") && !own.contains("202e"), "{own}");
        }
        cli.fails(&format!("{trace} --topic order"), "order");
        cli.fails(
            &format!("{trace} --topic orders --subscription fat"),
            "no subscription",
        );

        let top = cli.ok("top");
        println!("{top}");
        assert_has(&top, &["orders/fast: p50 ", r"orders/slow\u{202e}: p50 "]);
        assert!(!top.contains("orders/risk"), "{top}");
        let all = &cli.json("topics stats orders")["subscriptions"];
        let latencies = |name: &str| &all[name]["pelton"]["latencies"];
        assert!(
            latencies("fast")["endToEnd"]["count"].as_u64() > Some(0),
            "{all}"
        );
        assert!(latencies("risk").is_null());
    }
}
