//! Reports speed and memory figures against their targets: `cargo bench --workspace --bench targets`.
//!
//! After all targets have run, the exit code is 1 if a step failed or a [`Resource`] bound was
//! missed. A missed [`Timing`] bound is only printed.
//!
//! Arguments select targets by name. `figures` selects all of [`TARGETS`], and `resources` those with a
//! [`Resource`] bound. `PELTON` is the path of the server binary.
#![forbid(unsafe_code)]
#![expect(
    clippy::disallowed_methods,
    reason = "the benchmark measures wall-clock time"
)]

#[path = "../syscalls/calls.rs"]
mod calls;
#[path = "../first_message.rs"]
mod first_message;
#[path = "../ptrace.rs"]
mod ptrace;
#[path = "../skip.rs"]
mod skip;
#[path = "../syscalls/trace.rs"]
mod trace;
#[path = "../syscalls/workloads.rs"]
mod workloads;

mod binary;
mod bound;
mod engine;
mod fairness;
mod memory;
mod recorder;
mod sized;
mod syscalls;
mod topics;

use std::panic;
use std::process::ExitCode;

use crate::bound::Bound::{self, Resource, Timing};
use crate::bound::Verdict;

/// Takes the target's name, by which a child process selects it. Returns `None` in such a child.
type Measure = fn(&str) -> Option<f64>;

const FIGURES: &str = "figures";
const RESOURCES: &str = "resources";

/// Name, upper bound and measurement.
#[rustfmt::skip]
const TARGETS: &[(&str, Bound, Measure)] = &[
    ("timer_300us_p50_us", Timing(600.0), engine::timer),
    ("wake_up_p99_ms", Timing(50.0), engine::wake_up),
    ("idle_awake_percent", Timing(1.0), engine::idle),
    ("shutdown_under_load_ms", Timing(5_000.0), engine::shutdown),
    ("reopen_after_kill_ms", Timing(2_000.0), engine::reopen),
    ("timer_delay_by_backlog_ms", Timing(30.0), fairness::pelton),
    ("timer_delay_by_tokio_mpsc_ms", Timing(30.0), fairness::tokio_mpsc),
    ("syscalls_per_burst_of_64", Resource(32.0), syscalls::burst),
    ("syscalls_per_1000_in_memory", Resource(40.0), syscalls::in_memory),
    ("syscalls_per_1000_durable", Resource(60.0), syscalls::durable),
    // A slow commit moves the next ones to the commit thread, so this count follows the disk's timing.
    ("syscalls_per_durable_receipt", Timing(7.0), syscalls::receipt),
    ("recorder_lone_message_percent", Timing(1.0), recorder::lone_message),
    ("recorder_round_trip_percent", Timing(1.0), recorder::round_trip),
    ("recorder_bursts_percent", Timing(1.0), recorder::in_bursts),
    ("recorder_synced_percent", Timing(1.0), recorder::synced),
    ("idle_connection_bytes", Resource(4_096.0), binary::idle_connection),
    ("turn_with_1000_topics_ms", Timing(1.0), topics::thousand),
    ("turn_with_10000_topics_ms", Timing(1.0), topics::ten_thousand),
    ("recurring_turn_with_10000_topics_ms", Timing(1.0), topics::recurring),
    ("tour_of_3s_seconds", Timing(9.0), binary::tour),
    ("offered_rate_missed_percent", Timing(50.0), binary::offered_rate),
    ("server_idle_10_mib", Resource(400.0), memory::peak),
    ("server_idle_100_mib", Resource(400.0), memory::peak),
    ("server_stalled_20_mib", Resource(400.0), memory::peak),
    ("server_stalled_200_mib", Resource(400.0), memory::peak),
    ("server_sending_20_mib", Resource(400.0), memory::peak),
    ("server_sending_200_mib", Resource(400.0), memory::peak),
    ("library_idle_10_mib", Resource(400.0), memory::peak),
    ("library_idle_100_mib", Resource(400.0), memory::peak),
    ("library_stalled_20_mib", Resource(400.0), memory::peak),
    ("library_stalled_200_mib", Resource(400.0), memory::peak),
    ("library_sending_20_mib", Resource(400.0), memory::peak),
    ("library_sending_200_mib", Resource(400.0), memory::peak),
];

fn main() -> ExitCode {
    if sized::run_if_child() {
        return ExitCode::SUCCESS;
    }
    let args = std::env::args().skip(1);
    let names: Vec<_> = args.filter(|arg| !arg.starts_with('-')).collect();
    for name in &names {
        assert!(
            [FIGURES, RESOURCES].contains(&&**name)
                || TARGETS.iter().any(|it| it.0 == name)
                || sized::is_name(name),
            "unknown target {name}"
        );
    }
    let mut failed = Vec::new();
    for &(name, bound, measure) in TARGETS {
        let is_resource = matches!(bound, Resource(_));
        let selects = |it: &String| it == name || it == FIGURES || (is_resource && it == RESOURCES);
        let is_selected = names.is_empty() || names.iter().any(selects);
        if is_selected && run(name, bound, measure).is_some_and(Verdict::fails_run) {
            failed.push(name);
        }
    }
    failed.extend(sized::measure(&names));
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    eprintln!("\nfailed targets: {}", failed.join(", "));
    ExitCode::FAILURE
}

/// Measures a target and prints its line. A panic is caught, so that the later targets still run.
fn run(name: &str, bound: Bound, measure: Measure) -> Option<Verdict> {
    let (value, verdict) = match panic::catch_unwind(|| measure(name)) {
        Ok(None) => return None,
        Ok(Some(value)) => (value, bound.judge(value)),
        Err(_) => (f64::NAN, Verdict::StepFailed),
    };
    let max = bound.max();
    println!("{name:<36} {value:>10.2}  target <= {max:<6} {verdict}");
    Some(verdict)
}

/// Creates a directory on disk; the system's temporary directory may be a tmpfs.
fn data_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}
