//! Checks and appends the sends of atomic writes.

use pelton_storage::{
    AtomicAck, AtomicEntry, Log, NewEntry, Reconciled, Refused, Ticket, TopicSlot,
};

use super::appends::Added;
use super::publish::{Producers, Rejection, new_entry};
use crate::api::{
    AtomicWrite, Obstacle, Outcome, ProducerId, Publish, Refusal, TopicId, WriteOutcome, WriteSend,
};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::Subscriptions;
use crate::topic::producers::producer::Producer;
use crate::topic::table::Topics;

/// Why a write was not appended. Nothing has changed.
#[derive(Debug)]
pub(crate) enum Unaccepted {
    /// It has to be tried again. The producer is that of a destination without room.
    Waits(Obstacle, Option<ProducerId>),
    Failed(WriteOutcome),
}

fn as_publish<'a>(send: &'a WriteSend, write: &'a AtomicWrite) -> Publish<'a> {
    Publish {
        body: &write.bodies[send.body.clone()],
        messages: 1,
        key_hash: send.key_hash,
        sequence: send.sequence,
        arrived_ns: write.arrived_ns,
        deliver_at_ms: send.deliver_at_ms,
        deadline_ms: send.deadline_ms,
        id: send.id.as_ref(),
        ..Publish::default()
    }
}

fn as_entry<'a>(
    send: &'a WriteSend,
    write: &'a AtomicWrite,
    producer: &Producer,
    now_ms: u64,
) -> NewEntry<'a> {
    NewEntry {
        deliver_at_ms: send.deliver_at_ms,
        deadline_ms: send.deadline_ms,
        ..new_entry(&as_publish(send, write), producer, now_ms)
    }
}

fn on_refused(refused: Refused, write: &AtomicWrite) -> Unaccepted {
    let first = write.sends.first().map(|it| it.producer);
    match refused {
        Refused::NoMemory => Unaccepted::Waits(Obstacle::Full, first),
        Refused::DiskFull => Unaccepted::Waits(Obstacle::DiskFull, first),
        Refused::Poisoned => Unaccepted::Failed(WriteOutcome::Refused(Refusal::Poisoned, None)),
        Refused::TooLarge | Refused::NoDisk => {
            Unaccepted::Failed(WriteOutcome::Refused(Refusal::Invalid, None))
        }
    }
}

/// Stores only the acks of a duplicate write. Returns a ticket that also covers the original.
fn append_duplicate(
    acks: &[AtomicAck],
    slot: TopicSlot,
    now_ns: u64,
    log: &mut Log,
) -> Result<Ticket, Refused> {
    if !acks.is_empty() {
        return log.append_all(std::iter::empty(), acks, now_ns, drop);
    }
    if log.ready_end(slot) == log.end(slot) {
        return Ok(Ticket(0));
    }
    Ok(log.sync_soon(slot))
}

impl Producers {
    /// Appends a write together with `acks`. Returns its commit, and the outcome that it then has.
    ///
    /// It is refused instead of waiting if the backlog of one of the subscriptions in `stuck` is at its quota.
    pub(crate) fn append_write(
        &mut self,
        write: &AtomicWrite,
        acks: &[AtomicAck],
        stuck: &[SubId],
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<(Ticket, WriteOutcome), Unaccepted> {
        // The id comes first, because a duplicate needs no room in any destination.
        let with_id = |has_id| {
            write
                .sends
                .iter()
                .filter(move |it| it.id.is_some() == has_id)
        };
        // The topics that are at their quotas, but have room for this write because of its acks.
        let mut admitted = Vec::new();
        for send in with_id(true).chain(with_id(false)) {
            let id = Some(send.producer);
            let refused = |why| Unaccepted::Failed(WriteOutcome::Refused(why, id));
            let producer = self
                .get_mut(send.producer)
                .ok_or(refused(Refusal::Closed))?;
            let topic = &mut topics[producer.topic()];
            // The entries of a write have to share a block of the log, which a tail does not ensure.
            topic.bypass_tail(subs, cx);
            if !topic.gate.needs_checks && send.deliver_at_ms == 0 && send.id.is_none() {
                continue;
            }
            match topic.check_publish(producer, &as_publish(send, write), subs, cx) {
                // If it went to the end of this line again while it waits for another destination, it
                // might never be first in both.
                Ok(_) if producer.is_waiting() => producer.set_had_turn(true),
                Ok(_) => {}
                Err(Rejection::Frozen) => return Err(Unaccepted::Waits(Obstacle::Full, id)),
                Err(Rejection::Waits(_)) if admitted.contains(&topic.info.id) => {}
                // These are the follow-ups of a job, which cannot make room before they are stored.
                Err(Rejection::Waits(_)) if send.is_follow_up => {}
                Err(Rejection::Waits(_)) => {
                    let added = self.bytes_for(topic.info.id, write);
                    let mut blocking = topic.blocking_write(added, acks, subs, cx).peekable();
                    if blocking.peek().is_some() {
                        return Err(match blocking.any(|it| stuck.contains(&it.info().id)) {
                            true => refused(Refusal::BacklogQuota),
                            false => Unaccepted::Waits(Obstacle::BacklogQuota, id),
                        });
                    }
                    // There is room. It need not wait for its turn if it acks entries of this topic,
                    // because those ahead of it may be waiting for that.
                    if !acks.iter().any(|it| it.slot == topic.info.slot) {
                        return Err(Unaccepted::Waits(Obstacle::BacklogQuota, id));
                    }
                    admitted.push(topic.info.id);
                }
                Err(Rejection::Refused(why)) => return Err(refused(why)),
                Err(Rejection::Duplicate(outcome)) => {
                    let ticket =
                        append_duplicate(acks, topic.info.slot, cx.now.mono_ns, &mut cx.log)
                            .map_err(|it| on_refused(it, write))?;
                    if let Outcome::DuplicateOf(original) = outcome {
                        send.position.get_or_init(|| original);
                    }
                    return Ok((ticket, WriteOutcome::Duplicate));
                }
            }
        }
        let ticket = self.append_checked(write, acks, topics, subs, cx);
        Ok((
            ticket.map_err(|it| on_refused(it, write))?,
            WriteOutcome::Stored,
        ))
    }

    /// Takes a write out of the lines of its destinations after an attempt, except for the one at whose
    /// quota it `waits`. It would otherwise hold up topics that have room.
    pub(crate) fn leave_lines(
        &mut self,
        write: &AtomicWrite,
        waits: Option<(Obstacle, Option<ProducerId>)>,
        topics: &mut Topics,
    ) {
        for send in &write.sends {
            if let Some(producer) = self.get_mut(send.producer)
                && (producer.is_waiting() || producer.has_had_turn())
                && waits != Some((Obstacle::BacklogQuota, Some(send.producer)))
            {
                producer.set_had_turn(producer.has_had_turn() && waits.is_some());
                topics[producer.topic()].leave_line(producer);
            }
        }
    }

    /// Returns the bytes that a write adds to the backlogs of a topic.
    fn bytes_for(&self, topic: TopicId, write: &AtomicWrite) -> u64 {
        let is_own = |send: &&WriteSend| self.topic_at(send.producer.slot) == Some(topic);
        let sends = write.sends.iter().filter(is_own);
        sends.map(|it| it.body.len() as u64).sum()
    }

    fn append_checked(
        &self,
        write: &AtomicWrite,
        acks: &[AtomicAck],
        topics: &mut Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<Ticket, Refused> {
        if write.sends.is_empty() && acks.is_empty() {
            return Ok(Ticket(0));
        }
        let (now, mut sends) = (cx.now, write.sends.iter());
        let producer_of = |send: &WriteSend| self.get(send.producer).expect("it was checked");
        let entries = write.sends.iter().map(|send| {
            let producer = producer_of(send);
            AtomicEntry {
                slot: topics[producer.topic()].info.slot,
                entry: as_entry(send, write, producer, now.wall_ms),
                id: send.id,
            }
        });
        let ticket = cx.log.append_all(entries, acks, now.mono_ns, |appended| {
            let send = sends.next().expect("each entry is a send");
            send.position.get_or_init(|| appended.position);
        })?;
        for send in &write.sends {
            let producer = producer_of(send);
            let (topic, entry) = (
                &mut topics[producer.topic()],
                as_entry(send, write, producer, now.wall_ms),
            );
            let ordinal = send
                .position
                .get()
                .and_then(|&it| cx.log.ordinal(topic.info.slot, it))
                .expect("it was appended");
            let (entry, has_id) = (&entry, send.id.is_some());
            topic.on_added(ordinal, Added::Entry { entry, has_id }, subs, cx);
        }
        let (entries, bytes) = (write.sends.len() as u64, write.bodies.len() as u64);
        cx.metrics.count_appended(
            Reconciled {
                entries,
                messages: entries,
                bytes,
                ..Reconciled::default()
            },
            Reconciled::default(),
        );
        Ok(ticket)
    }
}
