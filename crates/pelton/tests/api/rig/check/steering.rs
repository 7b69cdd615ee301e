//! No job of a paused key starts. A listing has each job that waits once, in order. `retry_now` ends exactly the
//! backoffs of the chosen jobs, and changes no attempts.
//!
//! `KeyLimits` checks the overrides of limits, and `FreeWorkers` that resumed keys and retried jobs start.

use std::collections::BTreeMap;

use pelton::consumers::{EntryState, PeekedMessage};

use super::Checker;
use crate::rig::event::{Chosen, Event, Moment};
use crate::rig::history::{History, State};
use crate::rig::process::Process;

pub(super) struct Steering;

fn is_chosen(job: &PeekedMessage, chosen: Chosen) -> bool {
    match chosen {
        Chosen::All => true,
        Chosen::Key(key) => job.key.as_deref() == Some(&key.to_le_bytes()),
        Chosen::At(partition, position) => (job.partition, job.position) == (partition, position),
    }
}

fn check_listing(sub: usize, chosen: Chosen, jobs: &[PeekedMessage], history: &History<'_>) {
    let places = Vec::from_iter(jobs.iter().map(|it| (it.partition, it.position, it.index)));
    assert!(places.is_sorted_by(|a, b| a < b), "s{sub} lists {places:?}");
    assert!(
        jobs.iter().all(|it| is_chosen(it, chosen)),
        "s{sub} lists {jobs:?} for {chosen:?}"
    );
    for (&entry, job) in &history.subs[sub].jobs {
        let sent = &history.entries[entry];
        let Some(position) = sent.position.filter(|_| history.is_chosen(entry, chosen)) else {
            continue;
        };
        let is_listed =
            (places.binary_search_by_key(&(sent.partition, position), |it| (it.0, it.1))).is_ok();
        let waits = matches!(job.state, State::Waiting { .. }) && !job.is_loose && job.deaths == 0;
        assert!(
            is_listed
                || !(waits
                    && history.is_owed(sub, entry)
                    && !history.is_in_pending_write(sub, entry)),
            "s{sub} does not list entry {entry}: {job:?}"
        );
        assert!(
            !(is_listed && job.state == State::Cancelled && history.is_at_its_position(entry)),
            "s{sub} lists the cancelled entry {entry}"
        );
    }
}

/// `now_ms` is after the second listing.
fn check_retries(chosen: Chosen, count: u64, [before, after]: [&[PeekedMessage]; 2], now_ms: u64) {
    // A backoff that ends about now may have ended by itself.
    let backs_off = |it: &&PeekedMessage| {
        it.state == EntryState::BackingOff && it.due_unix_ms > Some(now_ms + 2)
    };
    let before = BTreeMap::from_iter(
        before
            .iter()
            .filter(backs_off)
            .map(|it| ((it.partition, it.position), it)),
    );
    let after = BTreeMap::from_iter(after.iter().map(|it| ((it.partition, it.position), it)));
    let mut retried = 0;
    for (old, new) in before
        .iter()
        .filter_map(|(place, old)| Some((old, after.get(place)?)))
    {
        let is_retried = is_chosen(old, chosen);
        retried += u64::from(is_retried);
        assert!(
            backs_off(new) != is_retried && new.attempts == old.attempts,
            "retrying {chosen:?} makes {new:?} of {old:?}"
        );
    }
    assert!(
        count >= retried,
        "retrying {chosen:?} counts {count} of {retried}"
    );
}

impl Checker for Steering {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        if let Event::Started {
            attempt,
            entry,
            ref seen,
        } = *event
        {
            let by = history.attempts[attempt].by;
            // A pause applies to the first job of a batch.
            let key = history.entries[entry]
                .key
                .filter(|_| by.is_pool && !seen.is_part);
            assert!(
                key.is_none_or(|it| !history.is_key_paused(by.sub, it)),
                "s{} starts entry {entry} during the pause of its key",
                by.sub
            );
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        match moment {
            Moment::Listed { sub, chosen, jobs } => check_listing(*sub, *chosen, jobs, history),
            Moment::Retried {
                chosen,
                count,
                before,
                after,
            } => {
                check_retries(
                    *chosen,
                    *count,
                    [before, after],
                    process.engine.clock().wall_ms(),
                );
            }
            _ => {}
        }
    }
}
