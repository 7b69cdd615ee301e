//! What else a service does with its engine while messages flow.

use std::path::PathBuf;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use pelton::threading::Clock;
use pelton::{Durability, Engine, InitialPosition, Topic, Verdict};
use pelton_control::Client;
use pelton_control::protocol::Request;
use pelton_control::report::overview::Overview;
use pelton_measure::units;
use pelton_overview::{Check as _, InOrder, Record as _, Result, Task, beside, message};

use super::spinning::BYTES;

/// The topic that a replay reads, and that gives a backup something to copy.
const HISTORY: &str = "history";

/// How long a handler of another topic keeps the shard from its work.
const HOLD: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disturbance {
    Scrape,
    Clients,
    Replay,
    Backup,
    Top,
    Hold,
}

impl Disturbance {
    pub(super) fn needs_history(self) -> bool {
        matches!(self, Disturbance::Replay | Disturbance::Backup)
    }

    /// Returns what to call it, and the pause after it if it is repeated.
    fn schedule(self) -> (&'static str, Option<Duration>) {
        match self {
            Disturbance::Scrape => ("scrape", Some(Duration::from_secs(1))),
            Disturbance::Clients => ("visit", Some(Duration::from_millis(100))),
            Disturbance::Replay => ("replay", None),
            Disturbance::Backup => ("backup", None),
            Disturbance::Top => ("update", Some(Duration::from_secs(1))),
            Disturbance::Hold => ("hold", Some(Duration::from_secs(1))),
        }
    }
}

/// Disturbs the round on `topic`.
pub(super) struct Disturber<'a> {
    pub(super) engine: &'a Engine,
    pub(super) topic: &'a Topic,
    /// The time until the disturbances begin.
    pub(super) delay: Duration,
    pub(super) history_messages: u64,
    pub(super) backup_dir: PathBuf,
    pub(super) control: Client,
}

impl Disturber<'_> {
    /// Calls `round` beside a thread for each disturbance, and describes what those have done.
    pub(super) fn beside(
        &self,
        all: &[Disturbance],
        round: &mut dyn FnMut() -> Result<()>,
    ) -> Result<String> {
        if all.iter().any(|it| it.needs_history()) {
            self.write_history()?;
        }
        if all.contains(&Disturbance::Top) {
            // The first update waits for a second sample, which would distort the mean.
            self.once(Disturbance::Top)?;
        }
        let (running, ended) = bounded(0);
        let (mut running, ended) = (Some(running), &ended);
        let mut notes = vec![String::new(); all.len()];
        let tasks = all.iter().zip(&mut notes).map(|(&what, note)| {
            Box::new(move || self.repeat(what, ended).map(|it| *note = it)) as Task<'_>
        });
        beside(tasks.collect(), &mut || {
            let _running = running.take();
            round()
        })?;
        Ok(notes.join(", "))
    }

    fn history(&self) -> Result<Topic> {
        Ok(self
            .engine
            .topic(HISTORY)
            .durability(self.topic.durability())
            .open()?)
    }

    fn write_history(&self) -> Result<()> {
        let topic = self.history()?;
        topic.create_subscription("keep", InitialPosition::Earliest)?;
        let mut producer = topic.producer().open()?;
        for sequence in 0..self.history_messages {
            producer.send(message::<BYTES>(sequence)).map(drop)?;
        }
        Ok(producer.flush()?)
    }

    fn repeat(&self, what: Disturbance, ended: &Receiver<()>) -> Result<String> {
        let goes_on_after = |pause| ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
        let (noun, pause) = what.schedule();
        let clock = Clock::new();
        let (mut count, mut ns) = (0, 0);
        goes_on_after(self.delay);
        while count == 0 || pause.is_some_and(goes_on_after) {
            let start_ns = clock.now_ns();
            self.once(what)?;
            (count, ns) = (count + 1, ns + clock.now_ns() - start_ns);
        }
        Ok(format!(
            "{} of {}",
            units::many(count, noun),
            units::duration(ns / count)
        ))
    }

    fn once(&self, what: Disturbance) -> Result<()> {
        match what {
            Disturbance::Scrape => {
                drop(std::hint::black_box(self.engine.metrics()?.to_prometheus()))
            }
            Disturbance::Clients => {
                let _producer = self.topic.producer().open()?;
                let mut reader = self.topic.reader(InitialPosition::Latest).open()?;
                // The measured consumer may release entries before the reader gets them.
                match reader.read_timeout(Duration::from_millis(10)) {
                    Ok(_) | Err(pelton::error::RecvError::Gap { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Disturbance::Replay => {
                let mut reader = self.history()?.reader(InitialPosition::Earliest).open()?;
                let mut check = InOrder::<BYTES>::default();
                for _ in 0..self.history_messages {
                    for message in reader.read()?.messages() {
                        check.record(message.payload);
                    }
                }
                InOrder::verify(&[check], &[self.history_messages])?;
            }
            Disturbance::Backup => _ = self.engine.backup(&self.backup_dir)?,
            Disturbance::Top => {
                let json = self.control.call(&Request::top(""))?;
                serde_json::from_str::<Overview>(&json)?;
            }
            Disturbance::Hold => {
                let slow = self
                    .engine
                    .topic("slow")
                    .durability(Durability::Memory)
                    .open()?;
                let (finish, finished) = bounded(1);
                let _handler = slow.subscribe("s").handler(move |_| {
                    std::thread::sleep(HOLD);
                    _ = finish.send(());
                    Verdict::Ack
                })?;
                slow.sender().open()?.send("hold")?;
                finished.recv()?;
            }
        }
        Ok(())
    }
}
