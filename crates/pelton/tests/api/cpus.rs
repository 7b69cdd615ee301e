//! CPU lists, pinning and the automatic number of shards.

use pelton::Engine;
use pelton::error::OpenError;
use pelton_sys::{CpuSet, cpus_allowed, quota};

use crate::common::{LONG, small};

fn refusal(builder: pelton::Builder) -> String {
    match builder.open() {
        Err(error @ OpenError::Cpus(_)) => error.to_string(),
        other => panic!("not refused: {other:?}"),
    }
}

/// One test, because reservations are shared by the whole process.
#[test]
fn engines_in_one_process_never_share_a_cpu() {
    let all: Vec<usize> = cpus_allowed().iter().take(4).collect();
    let listed = || Engine::in_memory().cpus(all.iter().rev().copied());
    let mut engines: Vec<Engine> = all.iter().map(|_| listed().open().unwrap()).collect();
    let taken: Vec<usize> = engines.iter().rev().map(|it| it.cpus()[0]).collect();
    assert_eq!(taken, all);
    assert!(refusal(listed()).contains("another engine in this process holds CPU"));
    assert!(refusal(listed().auto_shards()).contains("1 shard on the CPU list"));

    let shards = cpus_allowed().len().min(pelton::threading::SHARDS_MAX);
    if shards == cpus_allowed().len() {
        let unpinned = Engine::in_memory().pin(true).shards(shards).open().unwrap();
        assert!(unpinned.cpus().is_empty());
        let notes = unpinned.notes().join("\n");
        assert!(notes.contains("not pinned") && notes.contains("another engine"));
    }

    // The engine still exists, but has stopped.
    assert!(engines.last().unwrap().shutdown(LONG).clean);
    let driven = || {
        let (engine, _driver) = Engine::in_memory().pin(true).open_driven().unwrap();
        assert_eq!(engine.cpus(), [all[0]]);
        let mask = CpuSet::of_this_thread().unwrap();
        assert_eq!(Vec::from_iter(mask.iter()), [all[0]]);
    };
    std::thread::scope(|scope| scope.spawn(driven).join().unwrap());

    engines.clear();
    let file = tempfile::NamedTempFile::new().unwrap();
    let failed = Engine::builder(file.path()).cpus(all.clone()).open();
    assert!(matches!(failed, Err(OpenError::Directory { .. })));
    let engine = listed().auto_shards().open().unwrap();
    let paid_for = quota().map_or(usize::MAX, |it| (it.milli_cpus as usize / 1000).max(1));
    assert_eq!(engine.shards(), all.len().min(paid_for));
    assert_eq!(engine.cpus().len(), engine.shards());
}

#[test]
fn a_bad_list_is_refused_before_the_directory_is_created() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let cpu = cpus_allowed().iter().next().unwrap();
    for (cpus, shards, cause) in [
        (&[][..], 1, "the CPU list is empty"),
        (&[cpu, cpu], 1, "is listed twice"),
        (&[usize::MAX], 1, "above the highest supported"),
        (&[cpu, 1023], 1, "CPU 1023 does not exist"),
        (&[cpu], 2, "2 shards on the CPU list"),
    ] {
        let error = refusal(small(&dir).shards(shards).cpus(cpus.iter().copied()));
        assert!(error.contains(cause), "{error}");
        if shards == 1 {
            let error = refusal(small(&dir).helper_cpus(cpus.iter().copied()));
            assert!(
                error.contains("helper_cpus") && error.contains(cause),
                "{error}"
            );
        }
        assert!(!dir.exists());
    }
}

#[test]
fn workers_do_not_inherit_the_pinning_of_their_caller() {
    let engine = crate::common::memory();
    let topic = engine.topic("t").open().unwrap();
    let workers = topic.workers("s").open().unwrap();
    topic
        .producer()
        .open()
        .unwrap()
        .send("x")
        .unwrap()
        .wait()
        .unwrap();
    topic.terminate().unwrap();
    let (found, masks) = std::sync::mpsc::channel();
    let run = || {
        pelton_sys::pin(cpus_allowed().iter().next().unwrap()).unwrap();
        let stop = pelton::workers::Stop::new();
        workers.run(stop, move |_| {
            found.send(Box::new(CpuSet::of_this_thread().unwrap()))
        })
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap().unwrap());
    assert_eq!(*masks.recv().unwrap(), cpus_allowed());
}
