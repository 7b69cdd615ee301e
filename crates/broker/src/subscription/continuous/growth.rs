//! The size of a continuous view, and what a new entry would add to it.

use pelton_ordered::OrderedSet;
use pelton_storage::{EntryBuf, Log, NewEntry, condensed_bytes};

use crate::api::{AckSet, KeyUpdate};
use crate::context::Ctx;
use crate::subscription::Subscription;

/// An entry's net effect on the size of a view, after the values that it replaces are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Growth {
    /// It only deletes keys, or is no larger than what it replaces.
    None,
    /// It only replaces values, and takes this many bytes more.
    Values(u64),
    /// It has a new key, or a message that nothing can replace.
    Keys,
}

impl Subscription {
    /// Returns what the view's entries count in the backlog once they are condensed.
    pub(crate) fn value_bytes(&self, log: &Log) -> u64 {
        let (slot, window) = (self.slot(), self.cursor.window());
        let entries = log.end(slot) - window.floor() - window.acked_entries();
        condensed_bytes(entries, self.cursor.backlog_bytes(slot, log).0)
    }

    /// The view must have seen all entries of its topic.
    pub(crate) fn growth(&self, entry: &NewEntry<'_>, cx: &Ctx) -> Growth {
        let (Some(compactor), Some(read_keys)) = (&self.compactor, cx.format.read_keys) else {
            return Growth::Keys;
        };
        let (mut updates, mut tombstones, mut replaced) = (0, 0, OrderedSet::new());
        read_keys(&EntryBuf::of_entry(entry), 0, &mut |it: KeyUpdate<'_>| {
            let last = (compactor.keys.last(it.key)).filter(|&at| self.cursor.has_message(at));
            // A tombstone that stays in the view is like a value.
            tombstones += u32::from(
                it.is_tombstone && (last.is_some() || !compactor.keys.keeps_tombstones()),
            );
            updates += u32::from(last.is_some() && !it.is_tombstone);
            replaced.extend(last);
        });
        if updates + tombstones < entry.messages {
            return Growth::Keys;
        }
        // A batch that keeps some messages has its whole size until a sweep thins it.
        let replaced = Vec::from_iter(replaced);
        let whole = replaced
            .chunk_by(|a, b| a.ordinal == b.ordinal)
            .filter(|it| {
                let left =
                    (self.cursor.partial(it[0].ordinal)).map_or(it[0].messages, AckSet::left);
                it.len() as u32 == left
            });
        let sizes = whole.filter_map(|it| cx.log.bytes(self.slot(), it[0].ordinal));
        let freed: u64 = sizes.map(|it| condensed_bytes(1, it.into())).sum();
        match condensed_bytes(1, entry.payload_bytes() as u64).saturating_sub(freed) {
            added if added > 0 && updates > 0 => Growth::Values(added),
            _ => Growth::None,
        }
    }
}
