//! The fixture of the rows: an engine, a workload and ways to observe them.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use pelton::stats::Counter;
use pelton::threading::Idle;
use pelton::{Builder, Consumer, Engine, HandlerGuard, Producer, SubscriptionKind, Topic, Verdict};

use super::report::{self, COSTS, Figure};
use crate::bound::Bound;

pub(super) const MIB: u64 = 1 << 20;
pub(super) const LONG: Duration = Duration::from_secs(120);
pub(super) const SMALL: &[u8] = &[7; 100];
pub(super) const LARGE: &[u8] = &[7; 1_024];
/// The subscription of every topic.
pub(super) const SUBSCRIPTION: &str = "s";

/// Returns the value of `--name=value`, or else of the variable `PELTON_TARGETS_NAME`.
pub(super) fn option(name: &str, default: f64) -> f64 {
    let prefix = format!("--{name}=");
    let value = std::env::args().find_map(|arg| Some(arg.strip_prefix(&prefix)?.to_owned()));
    let variable = format!("PELTON_TARGETS_{}", name.to_uppercase().replace('-', "_"));
    let value = value.or_else(|| std::env::var(variable).ok());
    value.map_or(default, |text| match text.parse() {
        Ok(value) if value > 0.0 => value,
        _ => panic!("--{name} must be a positive number, not {text:?}"),
    })
}

/// Shrinks a size or rate that does not grow with the workload.
pub(super) fn shrunk(value: u64) -> u64 {
    (value as f64 * option("scale", 1.0).min(1.0)) as u64
}

pub(super) fn segment_bytes() -> u64 {
    shrunk(64 * MIB).max(MIB / 4).next_multiple_of(4_096)
}

pub(super) fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}

/// Returns `VmHWM` or `VmRSS` in MiB.
pub(super) fn memory_mib(key: &str) -> f64 {
    pelton_testkit::status_kib(std::process::id(), key) as f64 / 1_024.0
}

pub(super) fn cpu_seconds() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6
}

/// Waits until the process uses less than a quarter of a CPU.
pub(super) fn await_idle() {
    pelton_testkit::wait_until(|| {
        let before = cpu_seconds();
        thread::sleep(Duration::from_millis(40));
        cpu_seconds() - before < 0.01
    });
}

/// Counts all files, which the engine's counters do not.
pub(super) fn written_mib() -> f64 {
    let io = std::fs::read_to_string("/proc/self/io").unwrap();
    let bytes = io.lines().find_map(|it| it.strip_prefix("write_bytes: "));
    mib(bytes.unwrap().parse().unwrap())
}

pub(super) fn percentile(percent: usize, mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples
        .get(samples.len() * percent / 100)
        .copied()
        .unwrap_or(f64::NAN)
}

/// One row at one size.
pub(super) struct Run {
    name: &'static str,
    pub(super) size: u64,
    pub(super) dir: PathBuf,
}

impl Run {
    pub(super) fn new(name: &'static str, size: u64, dir: PathBuf) -> Run {
        Run { name, size, dir }
    }

    /// Returns the same row with a directory of its own.
    pub(super) fn beside(&self, name: &str) -> Run {
        Run::new(self.name, self.size, self.dir.join(name))
    }

    /// At full scale, these are the default options.
    pub(super) fn builder(&self) -> Builder {
        let builder = Engine::builder(self.dir.join("data"));
        if option("scale", 1.0) >= 1.0 {
            return builder;
        }
        builder
            .segment_bytes(segment_bytes())
            .log_bytes(2 * segment_bytes())
    }

    pub(super) fn open(&self, shards: usize) -> Engine {
        let builder = self.builder().shards(shards);
        builder.tail_bytes(segment_bytes() / 2).open().unwrap()
    }

    /// Returns the options for phases: nothing spins, so that CPU time is work.
    pub(super) fn parked(&self) -> Builder {
        self.builder()
            .shards(1)
            .idle(Idle::Park)
            .waiting(Idle::Park)
    }

    /// Records the [`COSTS`] of `work` to the whole process.
    pub(super) fn phase<T>(&self, name: &str, work: impl FnOnce() -> T) -> T {
        self.phase_with_probe(name, || (work(), 0.0))
    }

    /// Like [`Run::phase`]. `work` also returns the CPU seconds that a probe has used beside it,
    /// which are not counted.
    pub(super) fn phase_with_probe<T>(&self, name: &str, work: impl FnOnce() -> (T, f64)) -> T {
        // Earlier work, such as preparing segments, goes on in the background.
        let mut written = written_mib();
        for _ in 0..100 {
            thread::sleep(Duration::from_millis(50));
            if std::mem::replace(&mut written, written_mib()) == written {
                break;
            }
        }
        let cpu = cpu_seconds();
        let (output, probe_cpu) = work();
        let costs = [
            (cpu_seconds() - cpu - probe_cpu).max(0.0),
            written_mib() - written,
            memory_mib("VmHWM"),
        ];
        let mut line = format!("{:<56}", self.label(name));
        for ((cost, ..), value) in COSTS.into_iter().zip(costs) {
            line += &format!(" {value:>10.2} {cost}");
            self.record(name, cost, value, None);
        }
        println!("{line}");
        output
    }

    pub(super) fn restart(&self, engine: Engine) -> Engine {
        self.phase("restart", || {
            assert!(engine.shutdown(LONG).stored);
            self.parked().open().unwrap()
        })
    }

    /// Returns the CPU time of a phase that has ended.
    pub(super) fn cpu_seconds_of(&self, phase: &str) -> f64 {
        let mut figures = report::load(&self.dir).into_iter();
        figures
            .find(|it| it.phase == phase && it.name == COSTS[0].0)
            .unwrap()
            .value
    }

    fn record(&self, phase: &str, name: &str, value: f64, bound: Option<Bound>) {
        let (phase, name) = (phase.to_owned(), name.to_owned());
        Figure {
            phase,
            name,
            value,
            bound,
        }
        .append(&self.dir);
    }

    fn label(&self, figure: &str) -> String {
        match self.size {
            0 => format!("{} {figure}", self.name),
            size if size.is_multiple_of(MIB) => {
                format!("{} {} MiB {figure}", self.name, size / MIB)
            }
            size => format!("{} {size} {figure}", self.name),
        }
    }

    pub(super) fn target(&self, figure: &str, value: f64, bound: Bound) {
        self.record("", figure, value, Some(bound));
        let (max, verdict) = (bound.max(), bound.judge(value));
        println!(
            "{:<56} {value:>10.2}  target <= {max:<8.2} {verdict}",
            self.label(figure)
        );
    }

    /// Prints a figure without a target.
    pub(super) fn note(&self, figure: &str, value: f64) {
        println!("{:<56} {value:>10.2}", self.label(figure));
    }

    /// Records the result of a round, for [`Run::median_of_rounds`] in a later step.
    ///
    /// Each round needs a step, and so a process, of its own. glibc gives the shard of each new
    /// engine another arena, and all that an arena has ever mapped counts towards the cap on memory.
    pub(super) fn save_round(&self, value: f64) {
        let path = self.dir.join("rounds");
        let earlier = std::fs::read_to_string(&path).unwrap_or_default();
        std::fs::write(path, format!("{earlier}{value}\n")).unwrap();
    }

    pub(super) fn median_of_rounds(&self) -> f64 {
        let text = std::fs::read_to_string(self.dir.join("rounds")).unwrap();
        percentile(50, text.lines().map(|it| it.parse().unwrap()).collect())
    }

    /// Passes a figure to the next step.
    pub(super) fn save(&self, value: f64) {
        std::fs::write(self.dir.join("figure"), value.to_string()).unwrap();
    }

    pub(super) fn saved(&self) -> f64 {
        let text = std::fs::read_to_string(self.dir.join("figure"));
        text.unwrap().parse().unwrap()
    }

    /// Returns the files in the shards' folders whose names start with `prefix`.
    pub(super) fn files(&self, prefix: &str) -> impl Iterator<Item = (PathBuf, Metadata)> {
        let list = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let files = list(self.dir.join("data")).flat_map(move |shard| list(shard.path()));
        let files =
            files.filter(move |file| file.file_name().to_string_lossy().starts_with(prefix));
        files.filter_map(|file| Some((file.path(), file.metadata().ok()?)))
    }

    /// Returns the allocated bytes of [`Run::files`]. A file with several names counts once.
    pub(super) fn disk_bytes(&self, prefix: &str) -> u64 {
        let sizes = self
            .files(prefix)
            .map(|(_, file)| (file.ino(), file.blocks() * 512));
        BTreeMap::from_iter(sizes).values().sum()
    }

    /// Pushes everything that is live on `shard` out of its log, with messages that are acked at once.
    pub(super) fn pack_all(&self, engine: &Engine, shard: u32) {
        let (topic, _guard) = consumed(engine, "filler");
        if topic.shard() != shard as usize {
            engine.move_topic("filler", shard, "benchmark").unwrap();
        }
        let messages = 4 * segment_bytes() / LARGE.len() as u64;
        send(&mut topic.producer().open().unwrap(), LARGE, messages);
        self.wait_for_packs();
    }

    /// Waits until the packs stop changing.
    pub(super) fn wait_for_packs(&self) {
        self.wait_for_packs_unchanged(Duration::from_millis(1_500));
    }

    pub(super) fn wait_for_packs_unchanged(&self, unchanged: Duration) {
        let mut before = None;
        while before.replace(self.disk_bytes("pack-")) != before {
            thread::sleep(unchanged);
        }
    }
}

/// Opens a topic whose messages stay unacked.
pub(super) fn backlogged(engine: &Engine, name: &str) -> Producer {
    let topic = engine.topic(name).open().unwrap();
    topic
        .subscribe(SUBSCRIPTION)
        .open()
        .unwrap()
        .close()
        .unwrap();
    topic.producer().open().unwrap()
}

/// Opens a topic whose messages are acked at once.
pub(super) fn consumed(engine: &Engine, name: &str) -> (Topic, HandlerGuard) {
    let topic = engine.topic(name).open().unwrap();
    let guard = topic.subscribe(SUBSCRIPTION).handler(|_| Verdict::Ack);
    (topic, guard.unwrap())
}

pub(super) fn subscribe(engine: &Engine, topic: &str, kind: SubscriptionKind) -> Consumer {
    let topic = engine.topic(topic).open().unwrap();
    topic.subscribe(SUBSCRIPTION).kind(kind).open().unwrap()
}

pub(super) fn ack(consumer: &mut Consumer, messages: u64) {
    for _ in 0..messages {
        consumer.recv_timeout(LONG).unwrap().unwrap().ack();
    }
}

/// Sends one entry per message, then waits for the last receipt.
pub(super) fn send(producer: &mut Producer, payload: &[u8], messages: u64) {
    for _ in 0..messages {
        producer.send(payload).unwrap();
    }
    producer.flush().unwrap();
}

pub(super) fn backlog(engine: &Engine, topic: &str) -> u64 {
    let stats = engine.metrics().unwrap();
    stats
        .subscription(topic, SUBSCRIPTION)
        .unwrap()
        .backlog_entries
}

pub(super) fn total(engine: &Engine, counter: Counter) -> u64 {
    engine.metrics().unwrap().merged().counters.get(counter)
}
