//! Traces of turns, parks and disk operations, and the causes of a long turn.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use pelton::diagnostics::Span;
use pelton::error::OpenError;
use pelton::{Activity, Engine, Verdict};
use pelton_sys::{ThreadTimer, cpus_allowed, pin};

use crate::common::{LONG, memory, receive, small, subscribed};

const MS: u64 = 1_000_000;

fn recording() -> Engine {
    Engine::in_memory().flight_recorder(true).open().unwrap()
}

fn spans(engine: &Engine) -> Vec<Span> {
    // A turn is recorded when it has ended, which is after the replies that it sends.
    engine.trace().unwrap();
    engine.trace().unwrap().unwrap().shards().concat()
}

/// Runs `work` in a handler. Returns the turn's own work, blocked time and lost time.
fn causes(engine: &Engine, mut work: impl FnMut() + Send + 'static) -> [u64; 3] {
    let topic = engine.topic("t").open().unwrap();
    let (done, is_done) = crossbeam_channel::bounded(1);
    let handler = topic.subscribe("s").handler(move |_| {
        work();
        let _ = done.try_send(());
        Verdict::Ack
    });
    let _guard = handler.unwrap();
    topic.producer().open().unwrap().send("m").unwrap();
    is_done.recv_timeout(LONG).unwrap();
    let spans = spans(engine);
    let ran_handler = |it: &&Span| matches!(it.activity, Activity::Turn(work) if work.handled == 1);
    let turn = spans.iter().find(ran_handler).unwrap();
    let within = turn.started_ns..turn.started_ns + turn.took_ns;
    let causes = [Activity::OwnWork, Activity::Blocked, Activity::LostCpu].map(|cause| {
        let parts = spans.iter().filter(|it| it.activity == cause);
        let parts = parts.filter(|it| within.contains(&it.started_ns));
        parts.map(|it| it.took_ns).sum()
    });
    assert_eq!(causes.iter().sum::<u64>(), turn.took_ns);
    causes
}

#[test]
fn a_handler_that_computes_is_own_work() {
    let [own_ns, ..] = causes(&recording(), || {
        let timer = ThreadTimer::current();
        let until_ns = timer.read().cpu_ns + 5 * MS;
        while timer.read().cpu_ns < until_ns {}
    });
    // On a loaded host, up to a window of earlier lost time is charged to the turn.
    assert!(own_ns >= 4 * MS, "{own_ns}");
}

#[test]
fn a_handler_that_sleeps_is_not_own_work() {
    let [own_ns, blocked_ns, lost_ns] = causes(&recording(), || {
        // A late wake-up before this turn makes as much of the sleep look like lost time.
        thread::sleep(Duration::from_nanos(
            200 * MS + pelton_sys::thread_runnable_ns(),
        ));
    });
    assert!(blocked_ns > own_ns, "{own_ns} {blocked_ns} {lost_ns}");
}

#[test]
fn a_cpu_that_another_thread_takes_is_lost_time() {
    let cpu = cpus_allowed().iter().next().unwrap();
    let is_done = AtomicBool::new(false);
    let [_, blocked_ns, lost_ns] = thread::scope(|scope| {
        scope.spawn(|| {
            pin(cpu).unwrap();
            let until = Instant::now() + LONG;
            while !is_done.load(Ordering::Relaxed) && Instant::now() < until {
                std::hint::spin_loop();
            }
        });
        // The shard inherits the CPU. Pinning it would reserve the CPU for the whole process.
        let engine = scope.spawn(|| pin(cpu).map(|()| recording()));
        let causes = causes(&engine.join().unwrap().unwrap(), || {
            let (timer, mut off_cpu_ns) = (ThreadTimer::current(), 0);
            let (started, before) = (Instant::now(), timer.read());
            while off_cpu_ns < 50 * MS {
                let elapsed_ns = started.elapsed().as_nanos() as u64;
                off_cpu_ns = elapsed_ns.saturating_sub(timer.read().cpu_ns - before.cpu_ns);
            }
        });
        is_done.store(true, Ordering::Relaxed);
        causes
    });
    assert!(
        lost_ns >= 40 * MS && lost_ns > blocked_ns,
        "{blocked_ns} {lost_ns}"
    );
}

#[test]
fn commits_are_recorded_with_their_size() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).flight_recorder(true).open().unwrap();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    topic.producer().open().unwrap().send([7; 20_000]).unwrap();
    receive(&mut consumer, 1);
    let is_commit = |span: &Span| {
        span.activity.name() == "disk commit"
            && matches!(
                span.activity,
                Activity::Disk {
                    bytes: 20_000..,
                    is_complete: true,
                    ..
                }
            )
    };
    let spans = spans(&engine);
    assert!(spans.iter().any(is_commit), "{spans:?}");
    assert!(spans.is_sorted_by_key(|span| span.started_ns));
}

#[test]
fn there_is_no_trace_without_the_recorder() {
    assert!(memory().trace().unwrap().is_none());
}

#[test]
fn a_stall_writes_a_trace() {
    let dir = tempfile::tempdir().unwrap();
    let traces = dir.path().join("traces");
    let builder = Engine::in_memory().trace_stalls(&traces, Duration::from_millis(20));
    let engine = builder.open().unwrap();
    causes(&engine, || thread::sleep(Duration::from_millis(30)));
    let until = Instant::now() + LONG;
    let file = loop {
        let mut files = fs::read_dir(&traces).unwrap().map(|it| it.unwrap().path());
        match files.find(|it| it.extension().is_some_and(|it| it == "json")) {
            Some(file) => break file,
            None => assert!(Instant::now() < until),
        }
        thread::sleep(Duration::from_millis(5));
    };
    assert!(
        fs::read_to_string(file)
            .unwrap()
            .contains(r#""cat":"delay""#)
    );
}

#[test]
fn traces_are_refused_inside_the_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let builder = small(dir.path()).trace_stalls(dir.path().join("traces"), LONG);
    assert!(matches!(builder.open(), Err(OpenError::Options(_))));
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}
