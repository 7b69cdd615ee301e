//! A prepared sender takes no page fault, and locking memory names its limit.
//!
//! The test needs a process of its own, because a fork by another test would make every page fault
//! again.

#![expect(
    clippy::disallowed_types,
    reason = "reads the kernel's counts without allocating"
)]

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use pelton::Engine;
use pelton::error::ErrorKind;

use crate::failed::Failed;
use crate::in_own_process;

/// Returns the minor and major faults in a thread's `stat` file, without allocating.
fn page_faults(stat: &File) -> u64 {
    let mut bytes = [0; 1_024];
    let len = stat.read_at(&mut bytes, 0).unwrap();
    let (_, fields) = str::from_utf8(&bytes[..len])
        .unwrap()
        .rsplit_once(") ")
        .unwrap();
    let field = |index| {
        fields
            .split(' ')
            .nth(index)
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    field(7) + field(9)
}

/// Returns a count that rises when the kernel moves pages of any process, or prepares to.
fn page_moves() -> u64 {
    const COUNTERS: [&str; 4] = [
        "compact_isolated",
        "pgmigrate_success",
        "thp_collapse_alloc",
        "numa_hint_faults",
    ];
    let vmstat = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    vmstat
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(name, _)| COUNTERS.contains(name))
        .map(|(_, count)| count.parse::<u64>().unwrap())
        .sum()
}

#[test]
fn prepared_memory() {
    in_own_process(|| {
        a_million_sends_take_no_page_fault();
        a_reserve_is_locked_or_the_limit_is_named();
    });
}

/// A thread also faults on a resident page while the kernel moves it, for example to compact memory.
/// No program can prevent that, so a run with faults is repeated if pages have moved meanwhile.
fn a_million_sends_take_no_page_fault() {
    let mut disturbed = Vec::new();
    while disturbed.len() < 20 {
        let moves = page_moves();
        let faults = faults_of_a_million_sends();
        if faults == 0 {
            return;
        }
        assert!(page_moves() > moves, "{faults} page faults");
        disturbed.push(faults);
    }
    panic!("every run had page faults: {disturbed:?}");
}

fn faults_of_a_million_sends() -> u64 {
    let engine = Engine::in_memory().prepare(true).open().unwrap();
    let stat = File::open("/proc/thread-self/stat").unwrap();
    let faults_of = |name: &str, bursts: u32| {
        let topic = engine.topic(name).open().unwrap();
        topic.reserve(16 << 20).unwrap();
        let mut consumer = topic.subscribe("s").open().unwrap();
        let mut producer = topic.producer().open().unwrap();
        let burst = |_| {
            // The shard gets a turn between two bursts, however busy the host is.
            consumer.flush_acks().unwrap();
            let before = page_faults(&stat);
            (0..20_000).for_each(|_| drop(producer.send([7; 128]).unwrap()));
            let faults = page_faults(&stat) - before;
            (0..20_000).for_each(|_| consumer.recv().unwrap().ack());
            faults
        };
        (0..bursts).map(burst).sum::<u64>()
    };
    // This loads the code and grows the stack. It touches none of the next topic's memory.
    faults_of("warm-up", 5);
    faults_of("t", 50)
}

fn locked_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let (_, rest) = status.split_once("VmLck:").unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Which of the two happens depends on the limit and the privileges of the process.
fn a_reserve_is_locked_or_the_limit_is_named() {
    let engine = Engine::in_memory().lock_memory(true).open().unwrap();
    for mib in [1, 16] {
        match engine.topic("t").open().unwrap().reserve(mib << 20) {
            Ok(()) => assert!(locked_kib() > mib * 1_000),
            Err(error) => {
                assert!(
                    error.failed_with(ErrorKind::Io, "RLIMIT_MEMLOCK is"),
                    "{error}"
                );
                assert_eq!(engine.memory().unwrap()[0].backlog, 0);
            }
        }
        engine.delete_topic("t").unwrap();
        assert_eq!(locked_kib(), 0);
    }
}
