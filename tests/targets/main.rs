//! Reports speed and memory figures against their targets: `.ci/run targets`.
//!
//! The figures depend on the host and its load, so a miss is printed and does not fail the run.
//! Arguments select targets by name. `PELTON` is the path of the server binary.
#![forbid(unsafe_code)]
#![expect(
    clippy::disallowed_methods,
    reason = "the benchmark measures wall-clock time"
)]

#[path = "../syscalls/calls.rs"]
mod calls;
#[path = "../skip.rs"]
mod skip;
#[path = "../syscalls/trace.rs"]
mod trace;
#[path = "../syscalls/workloads.rs"]
mod workloads;

mod binary;
mod engine;
mod fairness;
mod memory;
mod recorder;
mod sized;
mod syscalls;
mod topics;

/// Takes the target's name, by which a child process selects it. Returns `None` in such a child.
type Measure = fn(&str) -> Option<f64>;

/// Name, upper bound and measurement.
const TARGETS: &[(&str, f64, Measure)] = &[
    ("timer_300us_p50_us", 600.0, engine::timer),
    ("wake_up_p99_ms", 50.0, engine::wake_up),
    ("idle_awake_percent", 1.0, engine::idle),
    ("shutdown_under_load_ms", 5_000.0, engine::shutdown),
    ("reopen_after_kill_ms", 2_000.0, engine::reopen),
    ("timer_delay_by_backlog_ms", 30.0, fairness::pelton),
    ("timer_delay_by_tokio_mpsc_ms", 30.0, fairness::tokio_mpsc),
    ("syscalls_per_burst_of_64", 32.0, syscalls::burst),
    ("syscalls_per_1000_in_memory", 40.0, syscalls::in_memory),
    ("syscalls_per_1000_durable", 60.0, syscalls::durable),
    ("syscalls_per_durable_receipt", 7.0, syscalls::receipt),
    ("recorder_lone_message_percent", 1.0, recorder::lone_message),
    ("recorder_round_trip_percent", 1.0, recorder::round_trip),
    ("recorder_bursts_percent", 1.0, recorder::in_bursts),
    ("recorder_synced_percent", 1.0, recorder::synced),
    ("idle_connection_bytes", 4_096.0, binary::idle_connection),
    ("turn_with_1000_topics_ms", 1.0, topics::thousand),
    ("turn_with_10000_topics_ms", 1.0, topics::ten_thousand),
    (
        "recurring_turn_with_10000_topics_ms",
        1.0,
        topics::recurring,
    ),
    ("tour_of_3s_seconds", 9.0, binary::tour),
    ("offered_rate_missed_percent", 50.0, binary::offered_rate),
    ("server_idle_10_mib", 400.0, memory::peak),
    ("server_idle_100_mib", 400.0, memory::peak),
    ("server_stalled_20_mib", 400.0, memory::peak),
    ("server_stalled_200_mib", 400.0, memory::peak),
    ("server_sending_20_mib", 400.0, memory::peak),
    ("server_sending_200_mib", 400.0, memory::peak),
    ("library_idle_10_mib", 400.0, memory::peak),
    ("library_idle_100_mib", 400.0, memory::peak),
    ("library_stalled_20_mib", 400.0, memory::peak),
    ("library_stalled_200_mib", 400.0, memory::peak),
    ("library_sending_20_mib", 400.0, memory::peak),
    ("library_sending_200_mib", 400.0, memory::peak),
];

fn main() {
    if sized::run_if_child() {
        return;
    }
    let args = std::env::args().skip(1);
    let names: Vec<_> = args.filter(|arg| !arg.starts_with('-')).collect();
    for name in &names {
        assert!(
            TARGETS.iter().any(|target| target.0 == name) || sized::is_name(name),
            "unknown target {name}"
        );
    }
    for &(name, max, measure) in TARGETS {
        if (names.is_empty() || names.iter().any(|wanted| wanted == name))
            && let Some(value) = measure(name)
        {
            let verdict = if value <= max { "met" } else { "MISSED" };
            println!("{name:<36} {value:>10.2}  target <= {max:<6} {verdict}");
        }
    }
    sized::measure(&names);
}

/// Creates a directory on disk; the system's temporary directory may be a tmpfs.
fn data_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}
