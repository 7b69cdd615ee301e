//! No turn of a shard and no poll reads a channel whose sender can leave a push unfinished.
//!
//! The receivers of crossbeam's and the standard library's channels wait for such a push. The queues of
//! `pelton-rings` do not. So each file of the engine that has a channel is listed here with its readers.

use crate::lex::{code_only, words};
use crate::source::without_tests;
use crate::{expect_none, sources};

/// The crates whose code runs in turns and polls, besides the rings themselves.
const ENGINE: [&str; 10] = [
    "sys", "flow", "storage", "broker", "shard", "pelton", "c", "control", "server", "cluster",
];

/// Files or folders, and the only threads that read their channels.
const ALLOWED: [(&str, &str); 17] = [
    ("server/src/admin/node.rs", "the runtime of the admin API"),
    ("server/src/server/node.rs", "the runtime of the admin API"),
    ("server/src/pulsar/frontend/relay.rs", "the relay's thread"),
    ("server/src/member.rs", "the cluster's own runtime"),
    ("sys/src/disk/committer.rs", "the commit thread"),
    ("sys/src/disk/pool.rs", "the I/O threads"),
    (
        "storage/src/fake/spools.rs",
        "the one thread of a simulation",
    ),
    ("storage/src/fake/tail.rs", "the one thread of a simulation"),
    (
        "shard/src/lifecycle/spawn.rs",
        "a shard's thread before its first turn",
    ),
    ("shard/src/placement/balancer.rs", "the balancer"),
    ("shard/src/trace/stalls.rs", "the thread that writes traces"),
    (
        "pelton/src/workers/threads.rs",
        "a worker's thread before its first job",
    ),
    (
        "server/src/admin/compaction/scratch.rs",
        "the thread of a compaction",
    ),
    ("server/src/auth/authenticator.rs", "the authenticator"),
    ("server/src/catalog/", "the catalog's threads"),
    ("server/src/pulsar/scanner.rs", "the scanner"),
    ("cluster/src/", "tasks of the cluster's own runtime"),
];

/// Returns whether `code` names a crate or a module of such channels.
fn has_channel(code: &str) -> bool {
    words(code)
        .any(|(word, _)| ["crossbeam_channel", "crossbeam_queue", "mpsc", "mpmc"].contains(&word))
}

#[test]
fn only_threads_that_may_wait_read_channels() {
    let (mut findings, mut is_used) = (Vec::new(), [false; ALLOWED.len()]);
    for source in &sources() {
        let is_engine = source.crate_name().is_some_and(|it| ENGINE.contains(&it));
        let path = source.path.strip_prefix("crates/").unwrap_or_default();
        let is_product = is_engine && path.contains("/src/") && !path.contains("tests");
        if is_product && has_channel(without_tests(&code_only(&source.text))) {
            match ALLOWED.iter().position(|it| path.starts_with(it.0)) {
                Some(index) => is_used[index] = true,
                None => findings.push(source.path.clone()),
            }
        }
    }
    let unused = ALLOWED.iter().zip(is_used).filter(|it| !it.1);
    findings.extend(unused.map(|(it, _)| format!("{} is listed, but has no channel", it.0)));
    expect_none(
        &findings,
        "use a queue of pelton-rings, or list the threads that read the channel:",
    );
}
