//! Runs a scenario and assembles its report.

use pelton::{Durability, Engine};

use crate::bench::{Bench, Watch, close};
use crate::error::LoadError;
use crate::report::{Part, Report};
use crate::runs;
use crate::runs::session::Target;
use crate::runs::synced::SizeCase;
use crate::scenario::{Options, Scenario};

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
    let seconds = options.seconds();
    // These scenarios open their own engines, if they need one.
    match options.scenario {
        Scenario::Run => {
            let part = on_target(bench, |bench, target| {
                runs::workload::run(bench, target, options, seconds)
            });
            return Ok((vec![part?], 0));
        }
        Scenario::Replay => {
            // Validate the input before creating a directory or a topic.
            let events = runs::replay::read(options)?;
            let part = on_target(bench, |bench, target| {
                runs::replay::run(bench, target, &events)
            });
            return Ok((vec![part?], 0));
        }
        _ if let Some(server) = &options.server => return runs::remote::run(bench, server),
        // The headline is `throughput`.
        Scenario::Mix => return Ok((mix(bench, seconds)?, 1)),
        Scenario::KeyChurn => return Ok((vec![runs::churn::run(bench, seconds)?], 0)),
        Scenario::AckHoles => return Ok((vec![runs::holes::run(bench, runs::holes::HOLES)?], 0)),
        Scenario::Consumers => {
            return Ok((
                runs::consumers::run(bench, &runs::consumers::CONSUMER_COUNTS)?,
                0,
            ));
        }
        _ => {}
    }
    let engine = bench.engine(options.durability(), "engine")?;
    let (parts, headline) = match options.scenario {
        Scenario::Mix
        | Scenario::KeyChurn
        | Scenario::AckHoles
        | Scenario::Consumers
        | Scenario::Run
        | Scenario::Replay => {
            unreachable!("done above")
        }
        Scenario::Rtt => (vec![runs::rtt::run(bench, &engine, seconds)?], 0),
        Scenario::Throughput | Scenario::Batch | Scenario::Shared | Scenario::Fanout => {
            let stream = runs::stream::stream_of(options, seconds);
            (vec![runs::stream::run(bench, &engine, &stream)?], 0)
        }
        Scenario::Synced => (synced(bench, &engine, seconds)?, 1),
        Scenario::Backlog => (vec![runs::backlog::run(bench, &engine, seconds)?], 0),
        Scenario::Control => (vec![runs::control::run(bench, &engine, seconds)?], 0),
        Scenario::Balance => (vec![runs::balance::run(bench, &engine, seconds)?], 0),
        Scenario::Move => (vec![runs::moves::run(bench, &engine, seconds)?], 0),
        Scenario::IdleTopics => (vec![runs::idle::run(bench, &engine)?], 0),
    };
    close(bench, &engine)?;
    Ok((parts, headline))
}

/// Calls `run` with the server, or else with a new engine.
pub(crate) fn on_target<'a, T>(
    bench: &mut Bench<'a>,
    run: impl FnOnce(&mut Bench<'a>, Target<'_>) -> Result<T, LoadError>,
) -> Result<T, LoadError> {
    let options = bench.options;
    if let Some(server) = &options.server {
        return run(bench, Target::Server(server));
    }
    let engine = bench.engine(options.durability(), "engine")?;
    let result = run(bench, Target::Engine(&engine))?;
    close(bench, &engine).map(|()| result)
}

fn synced(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Vec<Part>, LoadError> {
    let third = seconds / 3.0;
    let mut parts = vec![runs::synced::depth_1(bench, engine, third)?];
    for size in SizeCase::all(bench.options.message_bytes) {
        if bench.stopped() {
            break;
        }
        parts.push(runs::synced::saturated(bench, engine, size, third)?);
    }
    Ok(parts)
}

/// The measured fraction of a part of [`mix`]. The rest is warm-up, startup and shutdown.
const MEASURED_SHARE: f64 = 0.8;

/// Runs five short parts, in `seconds` overall.
fn mix(bench: &mut Bench<'_>, seconds: f64) -> Result<Vec<Part>, LoadError> {
    let options = bench.options;
    let part_s = seconds / 5.0 * MEASURED_SHARE;
    // The first parts need no directory, but a run that cannot have one should fail at once.
    bench.work()?;
    let memory = bench.engine(Durability::Memory, "memory")?;
    let mut parts = vec![runs::rtt::run(bench, &memory, part_s)?];
    for scenario in [Scenario::Throughput, Scenario::Batch] {
        if bench.stopped() {
            break;
        }
        let options = Options {
            scenario,
            ..options.clone()
        };
        let stream = runs::stream::stream_of(&options, part_s);
        parts.push(runs::stream::run(bench, &memory, &stream)?);
    }
    close(bench, &memory)?;
    if bench.stopped() {
        return Ok(parts);
    }
    let durable = bench.engine(Durability::Synced, "synced")?;
    parts.push(runs::synced::depth_1(bench, &durable, part_s)?);
    if !bench.stopped() {
        let size = SizeCase::SMALL;
        parts.push(runs::synced::saturated(bench, &durable, size, part_s)?);
    }
    close(bench, &durable)?;
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn short(scenario: Scenario) -> Options {
        Options {
            seconds: Some(0.05),
            ..Options::new(scenario)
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
            (Scenario::Rtt, 1),
            (Scenario::Throughput, 1),
            (Scenario::Batch, 1),
            (Scenario::Shared, 1),
            (Scenario::Fanout, 10),
            (Scenario::Control, 4),
            (Scenario::Move, 1),
            (Scenario::Balance, 1),
        ] {
            let verdict = run_verified(&short(scenario)).verdict();
            let name = scenario.name();
            assert_eq!(
                verdict.expected,
                verdict.published * subscriptions,
                "{name}"
            );
        }
    }

    #[test]
    fn the_mix_has_five_parts() {
        let parent = temp_dir("tour-time");
        let options = Options {
            seconds: Some(0.5),
            dir: Some(parent.clone()),
            ..Options::new(Scenario::Mix)
        };
        let report = run_verified(&options);
        // Programs that read a report find the parts by name or by position.
        let names = Vec::from_iter(report.parts.iter().map(|part| part.name));
        assert_eq!(
            names.join("; "),
            "rtt; throughput; batch; synced, one in flight; synced, 256 B"
        );
        assert_eq!(report.parts[report.headline].name, "throughput");
        std::fs::remove_dir_all(&parent).unwrap();
    }

    #[test]
    fn stopped_run_reports_partial_results() {
        let parent = temp_dir("tour-stop");
        for scenario in [Scenario::Throughput, Scenario::Synced, Scenario::Control] {
            let options = Options {
                seconds: Some(2.0),
                dir: Some(parent.clone()),
                ..Options::new(scenario)
            };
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
            assert_eq!(report.parts.len(), 1, "{}", scenario.name());
        }
        let left = std::fs::read_dir(&parent).unwrap().count();
        assert_eq!(left, 0, "the directories of the runs are gone");
        std::fs::remove_dir_all(&parent).unwrap();
    }

    #[test]
    fn run_stopped_before_measuring_is_an_error() {
        let watch = Watch::new(&|_| ());
        watch.stop.store(true, std::sync::atomic::Ordering::Relaxed);
        let error = run(&short(Scenario::Rtt), &watch).unwrap_err();
        assert!(matches!(error, LoadError::Interrupted), "{error}");
    }

    #[test]
    fn a_rate_is_not_exceeded_and_every_receipt_is_timed() {
        let options = Options {
            rate: Some(200),
            batch: Some(4),
            shards: 2,
            seconds: Some(2.0),
            ..Options::new(Scenario::Throughput)
        };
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
            ..short(Scenario::Throughput)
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
            ..Options::new(Scenario::Replay)
        };
        let report = run_verified(&options);
        assert_eq!(report.verdict().published, 500);
        assert!(report.json().contains("\"durability\": \"synced\""));
        let left: Vec<_> = std::fs::read_dir(&parent).unwrap().collect();
        assert_eq!(left.len(), 1, "the input alone: {left:?}");
        std::fs::remove_dir_all(&parent).unwrap();
    }
}
