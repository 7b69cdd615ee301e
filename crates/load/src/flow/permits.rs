//! Measures how much is read and delivered per permit. The backlog is on disk, so the read counts
//! are those of real disk reads.

use std::path::PathBuf;

use super::figure::{Expected, Figure};
use super::harness::{Harness, take};
use super::legacy::{Entry, Reader};
use crate::error::LoadError;

pub(super) fn entry(messages: u64) -> Entry {
    let bytes = 8 * messages;
    Entry { messages, bytes }
}

/// Grants 1,000 permits against entries of 1,000 messages.
pub(super) fn large_entries(dir: PathBuf) -> Result<Vec<Figure>, LoadError> {
    let backlog = vec![entry(1_000); 600];
    let (mut harness, mut consumer) = Harness::with_backlog_on_disk(dir, &backlog, 1_000)?;
    consumer.grant(1_000).map_err(LoadError::engine)?;
    harness.run_until_idle()?;
    let received = take(&mut consumer, |_| ())?;
    let mut old = Reader::new(&backlog, 500);
    old.grant(1_000);
    Ok(vec![
        Figure::new(
            "entries read for 1,000 permits",
            Expected::be(1_u64),
            harness.reads.entries,
            old.read_entries,
        ),
        Figure::new(
            "messages delivered",
            Expected::be(1_000_u64),
            received.messages,
            old.delivered_messages,
        ),
    ])
}
