//! Disk use, restarts, cold reads, moves and collection, each at one size and at ten times that.
//!
//! Rows are selected by name, or together as `storage`. `restart_backlog_large` and `soak` run only
//! if they are named. Every step of a row runs in a child process whose memory is capped.
//!
//! | Option | Default | Meaning |
//! |---|---|---|
//! | `--scale=X` | 1 | Multiplies the sizes. Below 1, segments and publish rates shrink too. |
//! | `--cap-mib=N` | 512 | `RLIMIT_DATA` of each child |
//! | `--soak-seconds=N` | 1800 | The duration of `soak` |

mod latency;
mod rows;
mod run;

use std::process::Command;

use nix::sys::resource::{Resource, setrlimit};

use self::run::{MIB, Run, option};

/// Tells a child its row, step, size and directory.
const CHILD: &str = "PELTON_TARGETS_STORAGE_CHILD";

struct Row {
    name: &'static str,
    /// In bytes or entries.
    sizes: &'static [u64],
    /// They share a directory.
    steps: &'static [fn(&Run)],
}

const fn row(name: &'static str, sizes: &'static [u64], steps: &'static [fn(&Run)]) -> Row {
    Row { name, sizes, steps }
}

const SENT: &[u64] = &[256 * MIB, 2_560 * MIB];
const ENTRIES: &[u64] = &[1_000_000, 10_000_000];
const RESTART_BACKLOG: &[fn(&Run)] = &[rows::write_backlog, rows::restart_backlog];

const ROWS: &[Row] = &[
    row("disk_beside_unacked", SENT, &[rows::beside_unacked]),
    row("disk_behind_unacked", SENT, &[rows::behind_unacked]),
    row("disk_behind_delayed", SENT, &[rows::behind_delayed]),
    row(
        "restart_acked",
        ENTRIES,
        &[rows::write_acked, rows::restart_acked],
    ),
    row("restart_backlog", ENTRIES, RESTART_BACKLOG),
    row(
        "cold_drain",
        ENTRIES,
        &[rows::write_interleaved, rows::cold_drain],
    ),
    row(
        "move_backlog",
        &[100 * MIB, 1_000 * MIB],
        &[rows::move_backlog],
    ),
    row(
        "collection_p99",
        &[128 * MIB, 1_280 * MIB],
        &[latency::collection],
    ),
];

const LONG_ROWS: &[Row] = &[
    row("restart_backlog_large", &[100_000_000], RESTART_BACKLOG),
    row("soak", &[0], &[latency::soak]),
];

fn find(name: &str) -> Option<&'static Row> {
    ROWS.iter().chain(LONG_ROWS).find(|row| row.name == name)
}

pub(crate) fn is_name(name: &str) -> bool {
    name == "storage" || find(name).is_some()
}

/// Runs the rows that `names` select.
pub(crate) fn measure(names: &[String]) {
    let is_named = |name: &str| names.iter().any(|wanted| wanted == name);
    let all = names.is_empty() || is_named("storage");
    let rows = ROWS.iter().filter(|row| all || is_named(row.name));
    for row in rows.chain(LONG_ROWS.iter().filter(|row| is_named(row.name))) {
        for size in row.sizes {
            let size = (*size as f64 * option("scale", 1.0)) as u64;
            let dir = crate::data_dir();
            for step in 0..row.steps.len() {
                let mut child = Command::new(std::env::current_exe().unwrap());
                let task = format!("{} {step} {size} {}", row.name, dir.path().display());
                child.args(std::env::args().skip(1)).env(CHILD, task);
                let status = child.status().unwrap();
                if !status.success() {
                    println!(
                        "{} at {size}: step {step} failed ({status}) MISSED",
                        row.name
                    );
                    break;
                }
            }
        }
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
