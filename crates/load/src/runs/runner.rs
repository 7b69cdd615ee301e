//! Runs a scenario and assembles its report.

use crate::bench::{Bench, Watch, close};
use crate::error::LoadError;
use crate::report::{Part, Report};
use crate::runs;
use crate::runs::session::on_target;
use crate::scenario::{Options, Scenario};
use crate::workload::spec::Workload;

/// Runs the scenario selected by `options` and removes its working directory afterwards.
///
/// Verification failures are returned in [`Report::violations`], not as errors.
///
/// # Errors
/// If the run cannot be carried out or is stopped before it measures anything.
pub fn run(options: &Options, watch: &Watch<'_>) -> Result<Report, LoadError> {
    options.check()?;
    Bench::report(options, watch, parts)
}

/// Returns the scenario's parts and the index of the headline part.
fn parts(bench: &mut Bench<'_>) -> Result<(Vec<Part>, usize), LoadError> {
    let options = bench.options;
    let (workloads, seconds) = (&*options.workloads, options.seconds());
    let run = match options.scenario {
        Scenario::Run => {
            // The first part of a run with groups stands for all of them.
            let is_stream = |it: &Workload| it.rate.is_none() && it.in_flight != Some(1);
            let stream = workloads
                .iter()
                .position(is_stream)
                .filter(|_| options.has_steps);
            return Ok((runs::workload::run(bench)?, stream.unwrap_or(0)));
        }
        Scenario::Replay => {
            // Validate the input before creating a directory or a topic.
            let events = runs::replay::read(options)?;
            let part = on_target(bench, workloads, "engine", |bench, target| {
                runs::replay::run(bench, target, &events)
            });
            return Ok((vec![part?], 0));
        }
        Scenario::Control => runs::control::run,
        Scenario::Balance => runs::balance::run,
        Scenario::Move => runs::moves::run,
    };
    let engine = bench.engine(workloads, "engine")?;
    let part = run(bench, &engine, seconds)?;
    close(bench, &engine)?;
    Ok((vec![part], 0))
}

#[cfg(test)]
mod tests {
    use pelton::Durability;

    use super::*;

    fn short(scenario: Scenario) -> Options {
        let workload = Workload {
            durability: Durability::Memory,
            sizes: crate::Sizes::one(64),
            bulk: true,
            ..Workload::default()
        };
        Options {
            seconds: Some(0.05),
            ..Options::new("test", scenario, vec![workload])
        }
    }

    fn temp_dir(name: &str) -> std::path::PathBuf {
        let name = format!("pelton-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    fn run_verified(options: &Options) -> Report {
        let report = run(options, &Watch::new(&|_| ())).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(report.violations(), Vec::<String>::new());
        let verdict = report.verdict();
        assert!(verdict.published > 0);
        assert_eq!(
            (verdict.delivered, verdict.acked),
            (verdict.expected, verdict.expected)
        );
        report
    }

    #[test]
    fn in_memory_scenarios_account_for_every_message() {
        for (scenario, subscriptions) in [
            (Scenario::Run, 1),
            (Scenario::Control, 4),
            (Scenario::Move, 1),
            (Scenario::Balance, 1),
        ] {
            let verdict = run_verified(&short(scenario)).verdict();
            assert_eq!(
                verdict.expected,
                verdict.published * subscriptions,
                "{scenario:?}"
            );
        }
    }

    #[test]
    fn stopped_run_reports_partial_results() {
        let parent = temp_dir("tour-stop");
        for scenario in [Scenario::Run, Scenario::Control] {
            let mut options = Options {
                seconds: Some(2.0),
                dir: Some(parent.clone()),
                has_steps: true,
                ..short(scenario)
            };
            options.workloads.push(Workload::default());
            let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
            let watch = Watch {
                stop: std::sync::Arc::clone(&stop),
                intervals: None,
                progress: &|what| {
                    // On a slow host the first round may also be the last.
                    if what.contains("round 2 of") || what == "stopping the engine" {
                        stop.store(true, std::sync::atomic::Ordering::Relaxed);
                    }
                },
            };
            let report = run(&options, &watch).unwrap();
            assert!(report.interrupted);
            assert_eq!(report.violations(), Vec::<String>::new());
            assert_eq!(report.parts.len(), 1, "{scenario:?}");
        }
        let left = std::fs::read_dir(&parent).unwrap().count();
        assert_eq!(left, 0, "the directories of the runs are gone");
        std::fs::remove_dir_all(&parent).unwrap();
    }

    #[test]
    fn run_stopped_before_measuring_is_an_error() {
        let watch = Watch::new(&|_| ());
        watch.stop.store(true, std::sync::atomic::Ordering::Relaxed);
        let error = run(&short(Scenario::Run), &watch).unwrap_err();
        assert!(matches!(error, LoadError::Interrupted), "{error}");
    }

    #[test]
    fn a_rate_is_not_exceeded_and_every_receipt_is_timed() {
        let mut options = Options {
            shards: 2,
            seconds: Some(2.0),
            ..short(Scenario::Run)
        };
        let workload = &mut options.workloads[0];
        (workload.rate, workload.batch, workload.topics) = (Some(200), 4, 2);
        let report = run_verified(&options);
        let part = &report.parts[0];
        // 400 messages in 100 entries. A slow host may run out of time before sending them all.
        assert!((1..=400).contains(&part.end_to_end.count()), "{part:?}");
        let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        let stages = &json["latency_ns"]["stages"];
        assert!(stages["acked"]["max"].as_u64() > Some(0), "{stages}");
        let sum_ns: u128 = part.stages.iter().map(|(_, stage)| stage.sum_ns()).sum();
        assert_eq!(sum_ns, part.stages.end_to_end().sum_ns());
        assert_eq!(part.publish_receipt.count() * 4, part.end_to_end.count());
        assert_eq!(part.offered_per_s, Some(200.0));
    }

    #[test]
    fn busy_threads_run_on_every_cpu_and_are_reported() {
        let options = Options {
            busy: true,
            ..short(Scenario::Run)
        };
        let cpus = core_affinity::get_core_ids().unwrap();
        let pinned = || -> Vec<String> {
            let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
            let statuses =
                tasks.flat_map(|task| std::fs::read_to_string(task.path().join("status")));
            statuses
                .filter(|status| status.contains("pelton-busy"))
                .collect()
        };
        let progress = |_: &str| {
            let statuses = pinned();
            for cpu in &cpus {
                let line = format!("Cpus_allowed_list:\t{}\n", cpu.id);
                assert!(
                    statuses.iter().any(|status| status.contains(&line)),
                    "{line}"
                );
            }
        };
        let report = run(&options, &Watch::new(&progress)).unwrap();
        assert_eq!(report.violations(), Vec::<String>::new());
        assert!(
            report
                .json()
                .contains(&format!("\"busy_threads\": {}", cpus.len()))
        );
        for text in [report.table(), report.html()] {
            assert!(text.contains("a busy thread ran on each CPU"), "{text}");
        }
    }

    #[test]
    fn replay_publishes_every_line_and_cleans_up() {
        let parent = temp_dir("tour");
        let input = parent.join("lines.ndjson");
        let line = |i: u64| format!("{{\"time_ms\":{},\"k\":\"{}\"}}\n", i * 10, i % 7);
        std::fs::write(&input, (0..500).map(line).collect::<String>()).unwrap();
        let options = Options {
            input: Some(input.clone()),
            format: crate::InputFormat {
                key: Some("k".into()),
                ..Default::default()
            },
            shards: 2,
            dir: Some(parent.clone()),
            seconds: Some(0.1),
            ..Options::new("replay", Scenario::Replay, vec![Workload::default()])
        };
        let report = run_verified(&options);
        assert_eq!(report.verdict().published, 500);
        assert!(report.json().contains("\"durability\": \"synced\""));
        let left: Vec<_> = std::fs::read_dir(&parent).unwrap().collect();
        assert_eq!(left.len(), 1, "the input alone: {left:?}");
        std::fs::remove_dir_all(&parent).unwrap();
    }
}
