//! Checks which results fail the `targets` benchmark. The benchmark has no test harness.

mod bound;
#[expect(dead_code, reason = "only the benchmark prints the table's head")]
#[path = "sized/report.rs"]
mod report;

use bound::Bound::{self, Resource, Timing};
use bound::Verdict;
use report::{Figure, Outcome};

/// Passes figures, as (phase, name, value, bound), through the file that a step writes.
fn outcome(figures: &[(&str, &str, f64, Option<Bound>)]) -> Outcome {
    let dir = tempfile::tempdir().unwrap();
    for &(phase, name, value, bound) in figures {
        let figure = Figure {
            phase: phase.to_owned(),
            name: name.to_owned(),
            value,
            bound,
        };
        figure.append(dir.path());
    }
    Outcome {
        size: 1,
        figures: report::load(dir.path()),
        is_complete: true,
    }
}

#[test]
fn only_a_missed_resource_bound_fails_the_run() {
    for (value, bound, verdict, fails) in [
        (32.0, Resource(32.0), Verdict::Met, false),
        (32.2, Resource(32.0), Verdict::MissedResource, true),
        (f64::NAN, Resource(32.0), Verdict::MissedResource, true),
        (32.2, Timing(32.0), Verdict::MissedTiming, false),
    ] {
        let found = report::verdict(&[outcome(&[("", "figure", value, Some(bound))])]);
        assert_eq!((found, found.fails_run()), (verdict, fails), "{bound:?}");
    }
}

#[test]
fn a_failed_step_fails_the_run() {
    let mut failed = outcome(&[]);
    failed.is_complete = false;
    let outcomes = [outcome(&[]), failed];
    assert!(report::verdict(&outcomes).fails_run());
    let line = report::line("row", &outcomes).unwrap();
    assert!(line.ends_with("| MISSED: a step failed |"), "{line}");
}

#[test]
fn higher_growth_of_cpu_time_does_not_hide_that_of_a_resource() {
    let costs = |cpu_s, written_mib, memory_mib| {
        outcome(&[
            ("use", "cpu_s", cpu_s, None),
            ("use", "written_mib", written_mib, None),
            ("use", "memory_mib", memory_mib, None),
        ])
    };
    let grown_to = |large| report::verdict(&[costs(1.0, 2.0, 3.0), large]);
    assert_eq!(grown_to(costs(15.0, 30.0, 45.0)), Verdict::Met);
    assert_eq!(grown_to(costs(99.0, 30.0, 45.0)), Verdict::MissedTiming);
    assert_eq!(grown_to(costs(99.0, 31.0, 45.0)), Verdict::MissedResource);
    assert_eq!(grown_to(costs(99.0, 30.0, 46.0)), Verdict::MissedResource);
}
