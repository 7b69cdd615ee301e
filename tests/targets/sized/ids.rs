//! The job recipe on a topic that remembers 10,000 ids, and on one that remembers 3 million.
//!
//! The stream is far faster than any time allows, so both topics name a count.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use pelton::workers::{JobError, Stop};
use pelton::{Engine, InitialPosition, Message, Sender};

use super::run::{LONG, Run, SUBSCRIPTION, backlog, memory_mib, mib, written_mib};
use crate::bound::Bound::{Resource, Timing};

/// The measured jobs as a multiple of the larger count. They span several checkpoints.
const ROUNDS: u64 = 4;
/// How much a cost may grow.
const GROWTH_MAX: f64 = 1.5;

/// What a stream of jobs costs.
struct Costs {
    written_mib: f64,
    seconds: f64,
    longest_turn_ms: f64,
}

/// The jobs are small, so that their ids are a large part of what is written.
fn send(sender: &Sender, ids: Range<u64>) {
    for id in ids.map(u64::to_le_bytes) {
        sender.send(Message::new(&[7; 16]).id(&id)).unwrap();
    }
    sender.flush().unwrap();
}

fn stream(engine: &Engine, sender: &Sender, ids: Range<u64>) -> Costs {
    let turns = || engine.metrics().unwrap().merged().turn;
    let (before, written, start) = (turns(), written_mib(), Instant::now());
    send(sender, ids);
    pelton_testkit::wait_until(|| backlog(engine, "jobs") == 0);
    Costs {
        seconds: start.elapsed().as_secs_f64(),
        written_mib: written_mib() - written,
        longest_turn_ms: turns().since(&before).as_hdr().max() as f64 / 1e6,
    }
}

/// Returns the costs once the topic has its `count`.
fn measure(run: &Run, name: &str, count: u64) -> [f64; 3] {
    let engine = run.beside(name).parked().open().unwrap();
    let jobs = engine.topic("jobs").open().unwrap();
    (jobs.set_id_window(Duration::from_hours(24), count as u32)).unwrap();
    (jobs.create_subscription(SUBSCRIPTION, InitialPosition::Earliest)).unwrap();
    let (sender, stop) = (jobs.sender().open().unwrap(), Stop::new());
    let workers = jobs.workers(SUBSCRIPTION).concurrency(4).attempts(5);
    let workers = workers.timeout(Duration::from_secs(30)).open().unwrap();
    let [filling, costs] = thread::scope(|scope| {
        scope.spawn(|| {
            workers
                .run(stop.clone(), |_| Ok::<(), JobError>(()))
                .unwrap()
        });
        let parts = [0..run.size, run.size..(1 + ROUNDS) * run.size];
        let costs = parts.map(|ids| stream(&engine, &sender, ids));
        stop.stop();
        costs
    });
    let note = |figure: &str, value| run.note(&format!("{name}_{figure}"), value);
    note("filling_jobs_per_s", run.size as f64 / filling.seconds);
    note("filling_longest_turn_ms", filling.longest_turn_ms);
    note("jobs_per_s", (ROUNDS * run.size) as f64 / costs.seconds);
    note("longest_turn_ms", costs.longest_turn_ms);
    note("written_mib", costs.written_mib);
    note("disk_mib", mib(run.beside(name).disk_bytes("")));
    note("reported_mib", mib(engine.memory().unwrap()[0].tracking));
    assert!(engine.shutdown(LONG).stored);
    [costs.written_mib, costs.longest_turn_ms, costs.seconds]
}

pub(super) fn few(run: &Run) {
    let costs = measure(run, "few", (run.size / 300).max(1));
    std::fs::write(
        run.dir.join("costs"),
        costs.map(|it| it.to_string()).join(" "),
    )
    .unwrap();
}

pub(super) fn many(run: &Run) {
    let many = measure(run, "many", run.size);
    let few = std::fs::read_to_string(run.dir.join("costs")).unwrap();
    let few = few.split(' ').map(|it| it.parse::<f64>().unwrap());
    let targets = [
        ("written_growth", Resource(GROWTH_MAX)),
        ("longest_turn_growth", Timing(GROWTH_MAX)),
        // The rate may fall by a half.
        ("time_growth", Timing(2.0)),
    ];
    for (((figure, bound), many), few) in targets.into_iter().zip(many).zip(few) {
        run.target(figure, many / few, bound);
    }
}

pub(super) fn restart(run: &Run) {
    let engine = run.phase("restart", || run.beside("many").parked().open().unwrap());
    run.target("restart_peak_mib", memory_mib("VmHWM"), Resource(400.0));
    let sender = engine
        .topic("jobs")
        .open()
        .unwrap()
        .sender()
        .open()
        .unwrap();
    let oldest = ROUNDS * run.size;
    for (id, is_duplicate) in [
        (oldest, true),
        (oldest + run.size - 1, true),
        (oldest - 1, false),
    ] {
        let receipt = sender
            .send(Message::new(b"").id(&id.to_le_bytes()))
            .unwrap();
        receipt.wait().unwrap();
        assert_eq!(receipt.is_duplicate(), is_duplicate, "{id}");
    }
}
