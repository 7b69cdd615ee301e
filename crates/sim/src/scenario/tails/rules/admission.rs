//! The model of the checks of a publish: deduplication, ids and the backlog quota.

use std::collections::{BTreeMap, BTreeSet};

use pelton_broker::IdWindow;
use pelton_broker::storage::IdHash;

use super::super::entry::{Entry, Ids};
use super::{Model, Sub};
use crate::check::{Check, Violation, ensure};
use crate::model::dedup::{Novelty, novelty};

#[derive(Debug, Default)]
pub(in super::super) struct Sequences {
    highest: BTreeMap<&'static str, u64>,
    /// `highest` as of the last restart.
    recovered: BTreeMap<&'static str, u64>,
    /// The ids that were refused and not stored since. Their resend is no duplicate.
    refused: BTreeSet<(&'static str, u64)>,
}

fn each((name, ids): Ids) -> impl Iterator<Item = (&'static str, u64)> {
    (ids.first..=ids.last).map(move |id| (name, id))
}

impl Sequences {
    pub(in super::super) fn highest(&self, name: &str) -> Option<u64> {
        self.highest.get(name).copied()
    }
}

impl Model {
    /// Returns `ids` if the topic compares them.
    pub(in super::super) fn compared(&self, ids: Option<Ids>) -> Option<Ids> {
        ids.filter(|_| self.policy.deduplication_enabled)
    }

    pub(in super::super) fn novelty(&self, ids: Option<Ids>) -> Novelty {
        self.compared(ids).map_or(Novelty::New, |(name, ids)| {
            let was_refused = |id| self.sequences.refused.contains(&(name, id));
            novelty(ids, self.sequences.highest(name), was_refused)
        })
    }

    /// Checks the highest ids that recovery has found. They cover the entries before `kept_end`, or a resend would be
    /// stored twice. They cover none from `lost` on, or its resend would be dropped.
    pub(super) fn recover_sequences(
        &self,
        found: &[(&'static str, Option<u64>)],
        [kept_end, lost]: [usize; 2],
    ) -> Result<Sequences, Violation> {
        let mut highest = BTreeMap::new();
        for &(name, id) in found {
            let before = |end: usize| {
                let ids = self.entries[self.recovered_end.min(end)..end].iter();
                let own = ids.filter_map(|it| it.ids).filter(|it| it.0 == name);
                (own.map(|it| it.1.last).max()).max(self.sequences.recovered.get(name).copied())
            };
            let expected = before(kept_end)..=before(lost);
            ensure("stored sequences", expected.contains(&id), || {
                format!("{name} is at {id:?}, not in {expected:?}")
            })?;
            highest.extend(id.map(|id| (name, id)));
        }
        Ok(Sequences {
            recovered: highest.clone(),
            highest,
            refused: BTreeSet::new(),
        })
    }

    /// Returns the id of the entry with this ordinal, or one that no entry of an earlier process has.
    pub(in super::super) fn id_of(&self, ordinal: u64) -> IdHash {
        let recovered = self.entries[..self.recovered_end].get(ordinal as usize);
        (recovered.and_then(|it| it.id)).unwrap_or(IdHash([ordinal, 1 + self.life]))
    }

    /// Records that the entry with these ids was refused.
    pub(in super::super) fn set_refused(&mut self, ids: Option<Ids>) {
        let refused = self.compared(ids).into_iter().flat_map(each);
        self.sequences.refused.extend(refused);
    }

    /// Returns the ordinal of the entry that has this id, if the topic still remembers it.
    pub(in super::super) fn original(&self, id: Option<IdHash>) -> Option<usize> {
        let ordinal = *self.message_ids.get(&id?)?;
        let forgotten_ms = self.entries[ordinal].publish_ms + IdWindow::default().longest_ms();
        (self.now.wall_ms < forgotten_ms).then_some(ordinal)
    }

    /// Checks that the id of the next entry is new, and records it.
    pub(in super::super) fn remember(&mut self, id: Option<IdHash>) -> Check {
        let ordinal = self.entries.len();
        let what = || format!("entry {ordinal} with {id:?}");
        ensure("stored once", self.original(id).is_none(), what)?;
        self.message_ids.extend(id.map(|id| (id, ordinal)));
        Ok(())
    }

    /// Returns whether these entries of a backlog leave no room for one that is sent at `now_ms`.
    fn is_over_quota(&self, backlog: impl Iterator<Item = usize>, now_ms: u64) -> bool {
        let quota = &self.policy.backlog_quota;
        let mut entries = backlog.map(|ordinal| &self.entries[ordinal]).peekable();
        let Some(oldest_ms) = entries.peek().map(|it| it.publish_ms) else {
            return false;
        };
        u64::try_from(quota.limit_time).is_ok_and(|age| now_ms >= oldest_ms + age * 1_000)
            || usize::try_from(quota.limit_size)
                .is_ok_and(|limit| entries.map(|it| it.bytes).sum::<usize>() >= limit)
    }

    pub(in super::super) fn has_quota(&self) -> bool {
        let quota = &self.policy.backlog_quota;
        quota.limit_size >= 0 || quota.limit_time >= 0
    }

    /// Checks that the topic could accept an entry that it has stored, and records its ids.
    pub(in super::super) fn admit(&mut self, entry: &Entry, ids: Option<Ids>) -> Check {
        let what = || format!("entry {} with {ids:?}", self.entries.len());
        ensure("tail closed", !self.is_terminated, what)?;
        ensure("stored once", self.novelty(ids) == Novelty::New, what)?;
        let is_full = |sub: &Sub| {
            self.is_over_quota(self.live(sub).map(|(ordinal, _)| ordinal), entry.publish_ms)
        };
        let is_over = self.has_quota() && self.subs.iter().flatten().any(is_full);
        ensure("backlog quota", !is_over, what)?;
        if let Some(ids) = self.compared(ids) {
            let highest = self.sequences.highest.entry(ids.0).or_default();
            *highest = ids.1.last.max(*highest);
            for id in each(ids) {
                self.sequences.refused.remove(&id);
            }
        }
        Ok(())
    }

    /// Checks a refusal for the quota, or for lack of a subscriber. `knows_acks` is false while the notice
    /// of an ack is on its way.
    pub(in super::super) fn refuse(&mut self, ids: Option<Ids>, knows_acks: bool) -> Check {
        let may_be_full = |sub: &Sub| {
            self.is_over_quota(sub.unacked().map(|(ordinal, _)| ordinal), self.now.wall_ms)
        };
        let is_unclaimed = self.subs.iter().all(Option::is_none);
        let is_justified =
            is_unclaimed || !knows_acks || self.subs.iter().flatten().any(may_be_full);
        ensure("refused over the quota only", is_justified, || {
            format!("entry {}", self.entries.len())
        })?;
        self.set_refused(ids);
        Ok(())
    }
}
