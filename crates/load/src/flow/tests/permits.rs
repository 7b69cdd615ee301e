//! Permit debt, and permits against batches of mixed sizes. The backlog is on disk.

use std::path::PathBuf;

use pelton_metrics::Counter;

use crate::error::LoadError;
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::{Harness, take};
use crate::flow::legacy::{self, Reader};
use crate::flow::permits::entry;

/// The largest batch of the mix.
const BATCH_MAX: u64 = 1_000;
/// Initial permits in the mixed scene.
const WINDOW: u32 = 1_000;

/// The mixed scene grants permits once per tick for a minute.
const TICK_NS: u64 = 20_000_000;
const TICKS: u64 = 60_000_000_000 / TICK_NS;

/// Measures the permit debt of a new subscription, which has no history of batch sizes.
pub(super) fn debt(dir: PathBuf) -> Result<Vec<Figure>, LoadError> {
    let backlog = vec![entry(100); 50];
    let (mut harness, mut consumer) = Harness::with_backlog_on_disk(dir, &backlog, 1_000)?;
    let mut old = Reader::new(&backlog, legacy::BATCH_MAX);
    let mut sent = Vec::new();
    let mut left = Vec::new();
    let mut old_sent = Vec::new();
    let mut old_left = Vec::new();
    for permits in [20, 80, 1] {
        consumer.grant(permits).map_err(LoadError::engine)?;
        harness.run_until_idle()?;
        sent.push(take(&mut consumer, |_| ())?.messages as f64);
        let stats = harness.subscription(&consumer)?;
        left.push(stats.consumers[0].available_permits as f64);
        let before = old.delivered_messages;
        old.grant(permits);
        old_sent.push((old.delivered_messages - before) as f64);
        old_left.push(old.permits as f64);
    }
    Ok(vec![
        Figure::new(
            "messages delivered for 20, then 80, then 1 permit",
            Expected::be([100, 0, 100]),
            sent,
            old_sent,
        ),
        Figure::new(
            "permits left after each",
            Expected::be([-80, 0, -99]),
            left,
            old_left,
        ),
        Figure::new(
            "entries read in all",
            Expected::be(2_u64),
            harness.reads.entries,
            old.read_entries,
        ),
    ])
}

/// Grants random permits against random batches of 1, 7, 100 and 1,000 messages.
pub(super) fn mixed(dir: PathBuf) -> Result<Vec<Figure>, LoadError> {
    let mut rng = Rng(6719);
    let mut grants = vec![WINDOW];
    grants.extend((0..TICKS).map(|_| 1 + rng.below(200) as u32));
    // Publish more than is granted, so that the backlog never runs out.
    let granted: u64 = grants.iter().map(|&grant| u64::from(grant)).sum();
    let mut backlog = Vec::new();
    let mut messages = 0;
    while messages < granted + 2 * BATCH_MAX {
        let batch = [1, 7, 100, BATCH_MAX][rng.below(4) as usize];
        backlog.push(entry(batch));
        messages += batch;
    }
    let (mut harness, mut consumer) = Harness::with_backlog_on_disk(dir, &backlog, 2 * WINDOW)?;
    let mut old = Reader::new(&backlog, legacy::BATCH_MAX);
    let mut estimating = Reader::new(&backlog, legacy::BATCH_MAX).estimating();
    let mut permits = 0_i64;
    let mut delivered = 0;
    let mut overrun = i64::MIN;
    let mut old_overrun = i64::MIN;
    for grant in grants {
        consumer.grant(grant).map_err(LoadError::engine)?;
        harness.run_until_idle()?;
        let received = take(&mut consumer, |_| ())?.messages;
        delivered += received;
        permits += i64::from(grant) - received.cast_signed();
        overrun = overrun.max(-permits);
        old.grant(grant);
        old_overrun = old_overrun.max(-old.permits);
        estimating.grant(grant);
        harness.set(harness.now_ns + TICK_NS);
    }
    let read = harness
        .stats()?
        .merged()
        .counters
        .get(Counter::MessagesRead);
    let ratio = |read: u64, delivered: u64| read as f64 / delivered as f64;
    Ok(vec![
        Figure::new(
            "messages beyond the permits, at most",
            Expected::AtMost((BATCH_MAX - 1) as f64),
            overrun,
            old_overrun,
        ),
        Figure::new(
            "messages read for each delivered (old rule: with its estimate)",
            Expected::Between(1.0, 1.001),
            ratio(read, delivered),
            ratio(estimating.read_messages, estimating.delivered_messages),
        ),
    ])
}

/// A SplitMix64 generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % n
    }
}
