//! The recipe for calling other people's servers, while one tenant floods its topic and all jobs of ten others
//! fail. The steady tenants must wait little longer than they do alone.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use pelton::policy::DispatchRate;
use pelton::workers::{JobError, Stop};
use pelton::{Message, Sender};

use super::run::{LONG, Run, cpu_seconds, percentile, shrunk};
use crate::bound::Bound::Timing;

const TENANTS: u64 = 1_000;
const BROKEN_TENANTS: u64 = 10;
/// Each tenant sends two jobs a second, for five seconds.
const INTERVAL: Duration = Duration::from_micros(500);
const STEADY_JOBS: u64 = 10_000;
/// The time for which a job waits for the other server.
const CALL_TIME: Duration = Duration::from_millis(1);

#[derive(Clone, Copy)]
enum Tenant {
    Steady,
    Flooding,
    Broken,
}

/// Sends a job of 128 bytes that has the kind of its tenant, and the time since `origin`.
fn send(sender: &Sender, tenant: Tenant, number: u64, origin: Instant) {
    let mut payload = [tenant as u8; 128];
    payload[..16].copy_from_slice(&origin.elapsed().as_nanos().to_le_bytes());
    let key = format!("tenant-{}-{number}", tenant as u8);
    sender
        .send(Message::new(&payload).key(key.as_bytes()))
        .unwrap();
}

/// Runs one round, and returns the p99 of the steady jobs' waits from send to start, in microseconds.
fn p99_us(run: &Run, name: &str, is_keyed: bool, has_trouble: bool) -> f64 {
    let engine = run.builder().shards(1).open().unwrap();
    let [urgent, hooks] = ["urgent", "hooks"].map(|it| engine.topic(it).open().unwrap());
    let mut workers = urgent.workers("deliver").then(&hooks).concurrency(32);
    if is_keyed {
        let rate = DispatchRate {
            burst_messages: Some(1),
            ..DispatchRate::messages_per_second(10)
        };
        workers = workers.key_concurrency(4).key_rate(rate);
    }
    let workers = workers.attempts(8).timeout(Duration::from_secs(30));
    let workers = workers.spare_threads(32).open().unwrap();
    let (origin, stop, (report, reports)) = (Instant::now(), Stop::new(), mpsc::channel());
    let (sender, jobs) = (hooks.sender().open().unwrap(), shrunk(STEADY_JOBS));
    let waits = thread::scope(|scope| {
        scope.spawn(|| {
            let ended = workers.run(stop.clone(), move |job| {
                let (sent_ns, rest) = job.payload().split_first_chunk().unwrap();
                let wait_ns = origin.elapsed().as_nanos() - u128::from_le_bytes(*sent_ns);
                thread::sleep(CALL_TIME);
                if rest[0] == Tenant::Broken as u8 {
                    return Err(JobError::from("500"));
                } else if rest[0] == Tenant::Steady as u8 {
                    report.send(wait_ns as f64 / 1e3).unwrap();
                }
                Ok(())
            });
            ended.unwrap();
        });
        if has_trouble {
            (0..run.size).for_each(|_| send(&sender, Tenant::Flooding, 0, origin));
            sender.flush().unwrap();
        }
        let (start, cpu_before) = (Instant::now(), cpu_seconds());
        for number in 0..jobs {
            thread::sleep((INTERVAL * number as u32).saturating_sub(start.elapsed()));
            send(&sender, Tenant::Steady, number % TENANTS, origin);
            // A broken tenant sends five times as often as a steady one, which uses up its rate.
            if has_trouble && number % 20 == 0 {
                send(
                    &sender,
                    Tenant::Broken,
                    number / 20 % BROKEN_TENANTS,
                    origin,
                );
            }
        }
        let waits = Vec::from_iter((0..jobs).map_while(|_| reports.recv_timeout(LONG).ok()));
        run.note(&format!("{name}_cpu_seconds"), cpu_seconds() - cpu_before);
        stop.stop();
        waits
    });
    assert_eq!(waits.len() as u64, jobs);
    assert!(engine.shutdown(LONG).stored);
    std::fs::remove_dir_all(run.dir.join("data")).unwrap();
    let [p50, p99] = [50, 99].map(|it| percentile(it, waits.clone()));
    run.note(&format!("{name}_p50_us"), p50);
    run.note(&format!("{name}_p99_us"), p99);
    p99
}

/// Runs without and then with the eleven tenants, and returns the ratio of the p99s.
fn ratio(run: &Run, pool: &str, is_keyed: bool) -> f64 {
    let alone = p99_us(run, &format!("{pool}_alone"), is_keyed, false);
    p99_us(run, &format!("{pool}_beside"), is_keyed, true) / alone
}

pub(super) const STEPS: &[fn(&Run)] = &[
    keyed, keyed, keyed, keyed, keyed, report, plain, plain, plain,
];

fn keyed(run: &Run) {
    run.save_round(ratio(run, "keyed", true));
}

fn report(run: &Run) {
    run.target("keyed_p99_ratio", run.median_of_rounds(), Timing(2.0));
}

fn plain(run: &Run) {
    run.note("plain_p99_ratio", ratio(run, "plain", false));
}
