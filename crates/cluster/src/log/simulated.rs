//! A stream in memory that delays, loses and repeats requests, on tokio's paused clock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time;

use super::reader::copy_to_spills;
use super::spills::Spills;
use super::stream::Stream;
use crate::error::{Error, Result};
use crate::objects::Objects;
use crate::retries::Retries;

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) messages: BTreeMap<u64, Bytes>,
    pub(crate) next: u64,
    /// The share of requests that go wrong.
    pub(crate) fault_rate: f64,
    /// Whether an append must name the right sequence.
    pub(crate) is_fenced: bool,
    pub(crate) message_bytes_max: usize,
    /// The number of queries that a former leader will answer, with an empty stream.
    pub(crate) stale_answers: u32,
    rng: fastrand::Rng,
}

/// Clones share the messages.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedStream(Arc<watch::Sender<State>>, Spills, Retries);

impl SimulatedStream {
    pub(crate) fn new(seed: u64) -> SimulatedStream {
        let state = State {
            stale_answers: 0,
            messages: BTreeMap::new(),
            next: 1,
            fault_rate: 0.0,
            is_fenced: true,
            message_bytes_max: 64 << 10,
            rng: fastrand::Rng::with_seed(seed),
        };
        let spills = Spills::new(Objects::in_memory());
        SimulatedStream(
            Arc::new(watch::Sender::new(state)),
            spills,
            Retries::default(),
        )
    }

    pub(crate) async fn spill(&self) -> Result<()> {
        let sequence = copy_to_spills(self).await?.unwrap_or(0);
        let purge = move |state: &mut State| {
            state.messages = state.messages.split_off(&sequence);
            Ok(())
        };
        self.request(purge).await
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut result = None;
        self.0.send_modify(|state| result = Some(change(state)));
        result.expect("the closure has run")
    }

    fn is_faulty(&self) -> bool {
        self.with(|state| state.rng.f64() < state.fault_rate)
    }

    /// Usually a few milliseconds, and sometimes long enough for several takeovers.
    async fn travel(&self) {
        if self.with(|state| state.fault_rate > 0.0) {
            let ms_max = if self.is_faulty() { 500 } else { 5 };
            time::sleep(Duration::from_millis(
                self.with(|state| state.rng.u64(..ms_max)),
            ))
            .await;
        }
    }

    /// Runs `apply` on the server. If that fails, it may not have run, or may run later.
    async fn request<T>(
        &self,
        apply: impl FnOnce(&mut State) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let timed_out = || Err(Error::Nats("timed out".into()));
        if self.is_faulty() {
            return timed_out();
        }
        if self.is_faulty() {
            self.later(apply);
            return timed_out();
        }
        self.travel().await;
        let result = self.with(apply);
        self.travel().await;
        if self.is_faulty() {
            timed_out()
        } else {
            result
        }
    }

    fn later<T>(&self, apply: impl FnOnce(&mut State) -> T + Send + 'static) {
        let stream = self.clone();
        tokio::spawn(async move {
            stream.travel().await;
            stream.travel().await;
            stream.with(apply);
        });
    }
}

impl Stream for SimulatedStream {
    async fn bounds(&self) -> Result<Range<u64>> {
        if self.with(|it| it.stale_answers) > 0 {
            self.with(|it| it.stale_answers -= 1);
            return Ok(1..1);
        }
        let bounds = |it: &mut State| Ok(*it.messages.keys().next().unwrap_or(&it.next)..it.next);
        self.request(bounds).await
    }

    async fn append(&self, sequence: u64, message: Bytes) -> Result<()> {
        let append = move |state: &mut State| {
            if message.len() > state.message_bytes_max {
                return Err(Error::Options("too large".into()));
            }
            if state.is_fenced && state.next != sequence {
                return Err(Error::Nats("wrong last sequence".into()));
            }
            state.messages.insert(state.next, message);
            state.next += 1;
            Ok(())
        };
        self.request(append).await
    }

    async fn get(&self, sequence: u64) -> Result<Option<Bytes>> {
        let lags = self.is_faulty();
        let get = move |it: &mut State| Ok(it.messages.get(&sequence).filter(|_| !lags).cloned());
        self.request(get).await
    }

    async fn elected(&self) {
        match self.is_faulty() {
            true => time::sleep(Duration::from_millis(3)).await,
            false => std::future::pending().await,
        }
    }

    fn trim(&self, sequence: u64) {
        self.later(move |state| state.messages = state.messages.split_off(&sequence));
        let spills = self.1.clone();
        tokio::spawn(async move { spills.trim(sequence).await });
    }

    fn spills(&self) -> &Spills {
        &self.1
    }

    fn read_ahead(&self) -> usize {
        32
    }

    fn message_bytes_max(&self) -> usize {
        self.with(|state| state.message_bytes_max)
    }

    fn shard(&self) -> u32 {
        0
    }

    fn retries(&self) -> &Retries {
        &self.2
    }
}
