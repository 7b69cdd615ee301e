//! Rows that run at one size and at ten times that.
//!
//! Rows are selected by name, or together as `storage`, `growth` or `jobs`. [`LONG_ROWS`] run only if they
//! are named. Every step of a row runs in a child process whose memory is capped. Rows that have
//! phases end in a Markdown table. `cargo test --workspace --bench targets -- ROW` is a dev build.
//!
//! Each option is also an environment variable, such as `PELTON_TARGETS_SCALE`.
//!
//! | Option | Default | Meaning |
//! |---|---|---|
//! | `--scale=X` | 1 | Multiplies the sizes. Below 1, segments and publish rates shrink too. |
//! | `--cap-mib=N` | 512 | `RLIMIT_DATA` of each child |
//! | `--soak-seconds=N` | 1800 | The duration of `soak` |

mod bad_jobs;
mod entries;
mod handles;
mod ids;
mod latency;
mod lifecycle;
mod records;
mod report;
mod run;
mod served;
mod storage;
mod tenants;

use std::cell::LazyCell;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use nix::sys::resource::{Resource, setrlimit};
use pelton::Durability;
use tempfile::{NamedTempFile, TempPath};

use self::report::Outcome;
use self::run::{MIB, Run, option};

/// Tells a child its row, step, size and directory.
const CHILD: &str = "PELTON_TARGETS_STEP";

struct Row {
    name: &'static str,
    /// In bytes or items.
    sizes: &'static [u64],
    /// They share a directory.
    steps: &'static [fn(&Run)],
}

const fn row(name: &'static str, sizes: &'static [u64], steps: &'static [fn(&Run)]) -> Row {
    Row { name, sizes, steps }
}

const SENT: &[u64] = &[256 * MIB, 2_560 * MIB];
const ENTRIES: &[u64] = &[1_000_000, 10_000_000];
const RESTART_BACKLOG: &[fn(&Run)] = &[storage::write_backlog, storage::restart_backlog];

const STORAGE: &[Row] = &[
    row("disk_beside_unacked", SENT, &[storage::beside_unacked]),
    row("disk_behind_unacked", SENT, &[storage::behind_unacked]),
    row("disk_behind_delayed", SENT, &[storage::behind_delayed]),
    row(
        "restart_acked",
        ENTRIES,
        &[storage::write_acked, storage::restart_acked],
    ),
    row("restart_backlog", ENTRIES, RESTART_BACKLOG),
    row(
        "cold_drain",
        ENTRIES,
        &[storage::write_interleaved, storage::cold_drain],
    ),
    row(
        "move_backlog",
        &[100 * MIB, 1_000 * MIB],
        &[storage::move_backlog],
    ),
    row(
        "collection_p99",
        &[128 * MIB, 1_280 * MIB],
        &[latency::collection],
    ),
];

const MESSAGES: &[u64] = &[500_000, 5_000_000];
const KEYS: &[u64] = &[300_000, 3_000_000];
const CLIENTS: &[u64] = &[300, 3_000];
const THOUSAND: &[u64] = &[100, 1_000];
const DELAYED: &[fn(&Run)] = &[entries::delay::<false>, entries::deliver::<false>];
const SHUFFLED: &[fn(&Run)] = &[entries::delay::<true>, entries::deliver::<true>];

#[rustfmt::skip]
const GROWTH: &[Row] = &[
    row("delayed", MESSAGES, DELAYED),
    row("delayed_random", MESSAGES, SHUFFLED),
    row("unacked", MESSAGES, &[entries::unacked]),
    row("ack_holes", KEYS, &[entries::make_holes, entries::fill_holes]),
    row("reopen", &[500_000], &[entries::reopen]),
    row("topic_handles", THOUSAND, &[records::topic_handles]),
    row("memory_topic_handles", THOUSAND, &[records::memory_topic_handles]),
    row("namespace_policy", &[5_000, 50_000], &[records::namespace_policy]),
    row("subscriptions", &[400, 4_000], &[records::subscriptions]),
    row("compaction", KEYS, &[entries::compaction]),
    row("producer_names", &[5_000, 50_000], &[records::producer_names]),
    row("ids", &[3_000_000], &[ids::few, ids::many, ids::restart]),
    row("small_engine", &[0], &[storage::small_engine]),
    row("connections", CLIENTS, &[|run| lifecycle::CONNECTIONS.run(run)]),
    row("producers", CLIENTS, &[|run| lifecycle::PRODUCERS.run(run)]),
    row("consumers_exclusive", CLIENTS, &[|run| lifecycle::EXCLUSIVE.run(run)]),
    row("consumers_failover", CLIENTS, &[|run| lifecycle::FAILOVER.run(run)]),
    row("consumers_shared", CLIENTS, &[|run| lifecycle::SHARED.run(run)]),
    row("consumers_key_shared", CLIENTS, &[|run| lifecycle::KEY_SHARED.run(run)]),
    row("key_ranges", CLIENTS, &[|run| lifecycle::KEY_RANGES.run(run)]),
    row("topics", CLIENTS, &[|run| lifecycle::PLAIN_TOPICS.run(run)]),
    row("partitions", THOUSAND, &[|run| lifecycle::PARTITIONS.run(run)]),
    row("policies", THOUSAND, &[|run| lifecycle::POLICIES.run(run)]),
    row("schemas", THOUSAND, &[|run| lifecycle::SCHEMA_VERSIONS.run(run)]),
    row("watchers", THOUSAND, &[|run| lifecycle::WATCHERS.run(run)]),
    row("library_partitions", THOUSAND, &[handles::partitions]),
    row("keys", &[5_000, 50_000], &[handles::keys]),
];

#[rustfmt::skip]
const JOBS: &[Row] = &[
    row("bad_jobs_memory", &[1_000_000], &bad_jobs::steps(|run| bad_jobs::compare(run, Durability::Memory, bad_jobs::NO_QUOTA))),
    row("bad_jobs_synced", &[1_000_000], &bad_jobs::steps(|run| bad_jobs::compare(run, Durability::Synced, bad_jobs::NO_QUOTA))),
    row("bad_jobs_memory_quota", &[1_000_000], &bad_jobs::steps(|run| bad_jobs::compare(run, Durability::Memory, bad_jobs::QUOTA_BYTES))),
    row("bad_jobs_synced_quota", &[1_000_000], &bad_jobs::steps(|run| bad_jobs::compare(run, Durability::Synced, bad_jobs::QUOTA_BYTES))),
    row("tenants", &[500_000], tenants::STEPS),
];

const LONG_ROWS: &[Row] = &[
    row("delayed_large", &[50_000_000], DELAYED),
    row("delayed_random_large", &[50_000_000], SHUFFLED),
    row("restart_backlog_large", &[100_000_000], RESTART_BACKLOG),
    row("soak", &[0], &[latency::soak]),
];

fn find(name: &str) -> Option<&'static Row> {
    [STORAGE, GROWTH, JOBS, LONG_ROWS]
        .into_iter()
        .flatten()
        .find(|row| row.name == name)
}

pub(crate) fn is_name(name: &str) -> bool {
    matches!(name, "storage" | "growth" | "jobs") || find(name).is_some()
}

/// Runs the rows that `names` select, and returns the names of those that fail the run.
pub(crate) fn measure(names: &[String]) -> Vec<&'static str> {
    let is_named = |name: &str| names.iter().any(|wanted| wanted == name);
    let groups = [
        (STORAGE, names.is_empty() || is_named("storage")),
        (GROWTH, names.is_empty() || is_named("growth")),
        (JOBS, names.is_empty() || is_named("jobs")),
        (LONG_ROWS, false),
    ];
    let program = LazyCell::new(copy_executable);
    let mut table = Vec::new();
    let mut failed = Vec::new();
    for (rows, all) in groups {
        for row in rows.iter().filter(|row| all || is_named(row.name)) {
            let outcomes =
                Vec::from_iter(row.sizes.iter().map(|size| run_steps(&program, row, *size)));
            table.extend(report::line(row.name, &outcomes));
            if report::verdict(&outcomes).fails_run() {
                failed.push(row.name);
            }
        }
    }
    if !table.is_empty() {
        println!("\n{}\n{}", report::HEAD, table.join("\n"));
    }
    failed
}

/// Returns a copy of this program for the children to run.
///
/// Resident memory includes the executable's mapped pages, and how many Linux maps depends on how
/// the file entered the page cache. A file that was written through a mapping, or read as a whole,
/// can add over 4 MiB more than one that was written a page at a time. So the copy is always written
/// that way, and not by `fs::copy`.
fn copy_executable() -> TempPath {
    let original = std::env::current_exe().unwrap();
    let mut copy = NamedTempFile::with_prefix_in("targets-", env!("CARGO_TARGET_TMPDIR")).unwrap();
    for page in std::fs::read(&original).unwrap().chunks(4_096) {
        copy.write_all(page).unwrap();
    }
    std::fs::set_permissions(&copy, original.metadata().unwrap().permissions()).unwrap();
    // Otherwise its writeback would compete with a row for the disk.
    copy.as_file().sync_all().unwrap();
    copy.into_temp_path()
}

fn run_steps(program: &Path, row: &Row, size: u64) -> Outcome {
    let size = (size as f64 * option("scale", 1.0))
        .round()
        .max(size.min(1) as f64) as u64;
    let dir = crate::data_dir();
    let is_complete = (0..row.steps.len()).all(|step| {
        let mut child = Command::new(program);
        let task = format!("{} {step} {size} {}", row.name, dir.path().display());
        child.args(std::env::args().skip(1)).env(CHILD, task);
        let status = child.status().unwrap();
        if !status.success() {
            println!(
                "{} at {size}: step {step} failed ({status}) MISSED",
                row.name
            );
        }
        status.success()
    });
    Outcome {
        size,
        figures: report::load(dir.path()),
        is_complete,
    }
}

/// Runs one step if this process is a child of [`measure`].
pub(crate) fn run_if_child() -> bool {
    let Ok(task) = std::env::var(CHILD) else {
        return false;
    };
    let [name, step, size, dir] = Vec::from_iter(task.splitn(4, ' '))[..] else {
        panic!("{CHILD} is {task:?}");
    };
    let cap = option("cap-mib", 512.0) as u64 * MIB;
    if let Err(error) = setrlimit(Resource::RLIMIT_DATA, cap, cap) {
        println!("{name} runs without a memory cap: {error}");
    }
    let row = find(name).unwrap();
    let run = Run::new(row.name, size.parse().unwrap(), dir.into());
    row.steps[step.parse::<usize>().unwrap()](&run);
    true
}
