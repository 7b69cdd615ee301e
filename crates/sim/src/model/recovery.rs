//! Checks of the recovered state after a restart.
//!
//! Confirmed data must survive, no unpublished data may appear, and lost entries must not leave a
//! gap within the topic.

use pelton_broker::Now;
use pelton_broker::storage::{CursorState, Durability, Position};

use crate::check::{Check, Violation, ensure};
use crate::client::AckSet;
use crate::driver::Found;
use crate::model::attempts::{History, attempts_at, due_ns};
use crate::model::cursor::{Cursor, full_ack_set, intersect};
use crate::model::subscription::{Seek, Start, Subscription};
use crate::model::{Entry, Incarnation, Ledger, Oracle, PublishState, RECOVERED_ACK};

/// The durability guarantees of a shutdown or crash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guarantees {
    /// A clean shutdown, which makes every accepted entry durable.
    pub(crate) orderly: bool,
    /// Unsynced writes may be lost.
    pub(crate) loses_written: bool,
    /// The disk was full or has failed, so some nacks may have no record.
    pub(crate) skips_attempts: bool,
}

impl Guarantees {
    fn keeps(self, durability: Durability) -> bool {
        self.orderly || durability == Durability::Synced || !self.loses_written
    }
}

impl Oracle {
    /// Checks a shard's recovered state and adopts it as the new model.
    pub(crate) fn reopened(
        &mut self,
        shard: usize,
        found: Vec<Found>,
        ending: Guarantees,
        now: Now,
    ) -> Check {
        let mut found = found;
        for topic in self.topics.iter_mut().filter(|topic| topic.shard == shard) {
            let at = found
                .iter()
                .position(|found| found.record.name == topic.name);
            let found = at.map(|at| found.swap_remove(at));
            let life = topic.life.take().filter(|_| topic.durability.is_stored());
            let keys = (
                found.as_ref().map(|found| found.record.key),
                life.as_ref().map(|life| life.key),
            );
            // Topic creation and deletion must both be durable.
            ensure("topic", keys.0 == keys.1, || {
                format!(
                    "{}: recovered {:?}, expected {:?}",
                    topic.name, keys.0, keys.1
                )
            })?;
            let (Some(found), Some(life)) = (found, life) else {
                continue;
            };
            ensure("topic", found.durability == topic.durability, || {
                format!("{:?} was never created", found.record)
            })?;
            topic.life = Some(check_recovered(life, &found, ending, now)?);
        }
        ensure("topic", found.is_empty(), || {
            format!("recovered unknown topics {found:?}")
        })
    }
}

/// Checks a recovered topic and drops the lost entries from its model.
fn check_recovered(
    mut life: Incarnation,
    found: &Found,
    ending: Guarantees,
    now: Now,
) -> Result<Incarnation, Violation> {
    let keeps = ending.keeps(found.durability);
    let present = place(&mut life, &found.positions)?;
    life.check_found(&found.sequences, &present, keeps)?;
    let last = present.last().copied();
    for (at, entry) in life.entries.iter().enumerate() {
        let consumed = life
            .subs
            .iter()
            .all(|sub| !sub.durable || sub.cursor.is_acked(at));
        let consumed = consumed && at < life.stored_from();
        let promised =
            entry.fate == PublishState::Found || entry.fate == PublishState::Stored && keeps;
        let there = present.binary_search(&at).is_ok();
        let fine = there || consumed || (!promised && last.is_none_or(|last| at > last));
        ensure("lost", fine, || {
            let (name, fate) = (&found.record.name, entry.fate);
            format!("entry {at} of {name} ({fate:?}), last found is {last:?}")
        })?;
    }
    let record = &found.record;
    let stored = record.subscriptions.iter();
    let stored: Vec<(String, u64)> = stored.map(|sub| (sub.name.clone(), sub.key)).collect();
    ensure("subscription", stored == life.durable_subs(), || {
        format!(
            "{}: expected {:?}, recovered {stored:?}",
            record.name,
            life.durable_subs()
        )
    })?;
    let policy = record.policy.clone().unwrap_or_default();
    ensure("policy", policy == *life.policy(), || {
        format!("{} has unexpected policy {policy:?}", record.name)
    })?;
    ensure("end", record.terminated == life.ended, || {
        format!("{}: {}, {:?}", record.name, record.terminated, life.ended)
    })?;
    let mut left = Incarnation {
        key: life.key,
        serial: life.serial,
        opened_at: present.len(),
        stored: present.len(),
        known: present.len(),
        sequences: found.sequences.clone(),
        policy,
        ended: life.ended,
        ..Incarnation::default()
    };
    for stored in &found.record.subscriptions {
        let known = life
            .subs
            .iter()
            .find(|sub| sub.durable && sub.key == stored.key);
        let mut sub = Subscription::new(&stored.name, true, left.policy());
        sub.key = stored.key;
        sub.cursor = cursor_of(found, stored.key, &present, &life.entries);
        for (&at, history) in &sub.cursor.attempts {
            let attempts = history.last().unwrap_or_default();
            sub.redeliveries.insert(at, attempts.nacks);
            sub.restored
                .due_ns
                .extend(due_ns(attempts, now).map(|it| (at, it)));
        }
        if let Some(known) = known {
            compare_attempts(&sub.cursor, known, &present, keeps, ending)?;
            let promise = (keeps, ending.orderly);
            let as_known =
                |known: &Cursor| compare(&sub.cursor, known, (&present, &life.entries), promise);
            // An unconfirmed seek may have persisted, and an unsynced one may have been lost.
            let former = known.former.iter().any(|former| as_known(former).is_ok());
            let complete_seek = |seek: &Seek| is_at(&sub.cursor, &seek.start, &present);
            let another = former && !keeps || known.seeks.iter().any(complete_seek);
            as_known(&known.cursor).or_else(|violation| {
                let what = format!("{} of {}/{}", violation.what, found.record.name, sub.name);
                let rule = violation.rule;
                if another {
                    Ok(())
                } else {
                    Err(Violation { rule, what })
                }
            })?;
        }
        left.subs.push(sub);
    }
    for (at, (&index, &position)) in present.iter().zip(&found.positions).enumerate() {
        let mut entry = life.entries[index].clone();
        entry.fate = PublishState::Found;
        left.entries.push(entry);
        match left.ledgers.last_mut() {
            Some(run) if run.follows(position) => run.end = Some(at + 1),
            _ => left.ledgers.push(Ledger {
                ledger: position.ledger,
                entry: position.entry,
                first: at,
                end: Some(at + 1),
            }),
        }
    }
    Ok(left)
}

/// Maps recovered positions to entry indices. Entries without a receipt have no known position, so
/// they are matched last and in order.
fn place(life: &mut Incarnation, positions: &[Position]) -> Result<Vec<usize>, Violation> {
    let reported = life.position(life.opened_at).is_some();
    let mut next = life.opened_at;
    let mut present = Vec::new();
    for &position in positions {
        let known = life.resolve(position);
        let index = known.or(Some(next).filter(|&next| !reported && next < life.entries.len()));
        ensure(
            "phantom",
            index.is_some() && index > present.last().copied(),
            || format!("recovered {position:?} (entry {index:?}) after {present:?}"),
        )?;
        let Some(index) = index else { break };
        life.learn(index, position)?;
        present.push(index);
        next = next.max(index + 1);
    }
    Ok(present)
}

/// Converts a recovered cursor, renumbering the surviving entries from 0.
fn cursor_of(found: &Found, key: u64, present: &[usize], entries: &[Entry]) -> Cursor {
    let mut cursor = Cursor::default();
    cursor.promised = RECOVERED_ACK;
    let state = found.cursors.iter().find(|cursor| cursor.0 == key);
    let Some((_, state)) = state else {
        return cursor;
    };
    for (at, (&index, &position)) in present.iter().zip(&found.positions).enumerate() {
        let part = state.partial.iter().find(|part| part.0 == position);
        let part = part.map(|(_, words)| intersect(&full_ack_set(entries[index].messages), words));
        if is_acked(state, position) {
            cursor.set_acked(at, RECOVERED_ACK);
        } else if let Some(part) = part {
            cursor.set_part(at, RECOVERED_ACK, part);
        }
        let attempts = attempts_at(state, position).filter(|_| !cursor.is_acked(at));
        cursor
            .attempts
            .extend(attempts.map(|it| (at, History::recovered(it))));
    }
    cursor
}

/// Checks that recovery invented no ack and lost no confirmed one.
fn compare(
    found: &Cursor,
    known: &Cursor,
    (present, entries): (&[usize], &[Entry]),
    (keeps, orderly): (bool, bool),
) -> Check {
    for (at, &index) in present.iter().enumerate() {
        let all = full_ack_set(entries[index].messages);
        let what = || {
            format!(
                "entry {index}: {:?}, known {:?}",
                found.part(at),
                known.part(index)
            )
        };
        let least = |acked: bool, part: Option<&AckSet>| match part {
            _ if acked => Vec::new(),
            Some(part) => part.clone(),
            None => all.clone(),
        };
        let left = least(found.is_acked(at), found.part(at));
        let known_left = least(known.is_acked(index), known.part(index));
        ensure("never acked", covers(&left, &known_left), what)?;
        let promised_left = if orderly {
            known_left
        } else if known.ack_of(index) == RECOVERED_ACK || known.is_promised(index) && keeps {
            Vec::new()
        } else {
            least(false, known.promised_part(index, keeps))
        };
        ensure("ack lost", covers(&promised_left, &left), what)?;
    }
    Ok(())
}

/// Checks that recovery invented no count or delay, and lost no confirmed one.
fn compare_attempts(
    found: &Cursor,
    known: &Subscription,
    present: &[usize],
    keeps: bool,
    ending: Guarantees,
) -> Check {
    let promised = if ending.skips_attempts || !keeps {
        0
    } else if ending.orderly {
        u64::MAX
    } else {
        known.cursor.promised
    };
    for (at, index) in present
        .iter()
        .enumerate()
        .filter(|it| !found.is_acked(it.0))
    {
        let attempts = found.attempts.get(&at).and_then(History::last);
        let history = known
            .cursor
            .attempts
            .get(index)
            .cloned()
            .unwrap_or_default();
        let mut former = known.former.iter().filter_map(|it| it.attempts.get(index));
        // An unconfirmed seek may have persisted, and an unsynced one may have been lost.
        let is_due_to_seek = match attempts {
            None => !known.seeks.is_empty(),
            Some(attempts) => !keeps && former.any(|it| it.contains(attempts)),
        };
        ensure(
            "stored attempts",
            history.allows(attempts, promised) || is_due_to_seek,
            || format!("entry {index}: {attempts:?}, promised {promised} of {history:?}"),
        )?;
    }
    Ok(())
}

/// Returns `true` if the cursor is at the seek target.
fn is_at(found: &Cursor, start: &Start, present: &[usize]) -> bool {
    let before = (0..present.len())
        .take_while(|&at| found.is_acked(at))
        .count();
    let none_behind = (before..present.len()).all(|at| !found.is_acked(at));
    let first = present.get(before).copied();
    let last = before.checked_sub(1).map(|at| present[at]);
    // The target must lie between the last acked and the first unacked surviving entry.
    let may = first.is_none_or(|first| first >= *start.may.start())
        && last.is_none_or(|last| last < *start.may.end());
    let at_start = first == Some(*start.may.start());
    let expected = start.part.as_ref().filter(|_| at_start);
    none_behind && may && found.part(before) == expected
}

/// Returns `true` if `left` is a superset of `part`.
fn covers(left: &[u64], part: &[u64]) -> bool {
    let word = |at: usize| left.get(at).copied().unwrap_or(0);
    part.iter()
        .enumerate()
        .all(|(at, &part)| part & !word(at) == 0)
}

pub(crate) fn is_acked(cursor: &CursorState, position: Position) -> bool {
    cursor.mark_delete.is_some_and(|mark| position <= mark) || cursor.acked.contains(position)
}
