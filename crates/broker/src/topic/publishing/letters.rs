//! Appends dead letters, and those that are returned to their source.

use pelton_metrics::Warning;
use pelton_storage::{NewEntry, Refused, SubKey};

use super::appends::Added;
use crate::api::{
    AckSet, Chunk, Letter, RequestError, Resource, SendFallback, SourceGate, TopicId,
};
use crate::context::Ctx;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::shares::{Origin, Verdict};
use crate::topic::{Topic, Topics};

impl Topics {
    /// Appends a letter from another topic to the topic `id`, with its acks by the subscriptions in `skipping`.
    /// Returns false if it has to wait until the log reports room.
    pub(crate) fn append_letter(
        &mut self,
        id: TopicId,
        (letter, source, skipping): (&Letter, Option<&SourceGate>, &[SubKey]),
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<bool, RequestError> {
        let refuse = |topic: &Topic, why| {
            Err(RequestError::not_possible(
                Resource::Topic,
                &topic.info.name,
                why,
            ))
        };
        let topic = &mut self[id];
        topic.check_open()?;
        topic.bypass_tail(subs, cx);
        let chunk = Chunk::read(&letter.properties);
        let (slot, end) = (topic.info.slot, cx.log.end(topic.info.slot));
        let is_owed = (topic.gate.turns.as_ref()).is_some_and(|it| it.owes_letter(end));
        if chunk.is_none_or(|it| it.id == 0) && topic.check_quota(subs, cx).is_some() && !is_owed {
            (topic.gate.turns.get_or_insert_default()).on_letter(false, end);
            return refuse(topic, "is at its backlog quota: the append will be retried");
        }
        let mut entry = NewEntry {
            body: &letter.body,
            encoding: letter.encoding,
            messages: letter.messages,
            key_hash: letter.key_hash,
            publish_ms: cx.now.wall_ms,
            arrived_ns: cx.now.mono_ns,
            properties: &letter.properties,
            ..NewEntry::default()
        };
        let mut appended = cx.log.append_except(slot, &entry, skipping, cx.now.mono_ns);
        // A letter adds properties that name its origin, so the copy of a very large entry may not
        // fit. It is then stored without them rather than not at all, unless they are needed to
        // reassemble chunks or to tell which messages of a batch are acked.
        if matches!(appended, Err(Refused::TooLarge))
            && chunk.is_none()
            && AckSet::of_letter(letter.messages, &letter.properties).is_none()
        {
            entry.properties = &[];
            appended = cx.log.append_except(slot, &entry, skipping, cx.now.mono_ns);
        }
        if appended == Err(Refused::NoMemory) && !topic.is_stored() {
            match self.make_room(id, &entry, Origin::Output, subs, cx) {
                Verdict::ViewFull => {
                    return refuse(
                        &self[id],
                        "has a full compacted view: the append will be retried",
                    );
                }
                Verdict::Waits(_) if !is_owed => {
                    (self[id].gate.turns.get_or_insert_default()).on_letter(false, end);
                }
                Verdict::Waits(_) | Verdict::Passes => {
                    cx.log.overdraw(slot, entry.payload_bytes(), false);
                    appended = cx.log.append_except(slot, &entry, skipping, cx.now.mono_ns);
                    self[id].after_overdraft(subs, cx);
                }
            }
        }
        let appended = match appended {
            Ok(appended) => appended,
            Err(Refused::Poisoned) => {
                cx.check_log()?;
                return Err(RequestError::Poisoned {
                    error: String::new(),
                });
            }
            Err(Refused::TooLarge) => {
                return refuse(&self[id], "cannot hold an entry of that size");
            }
            Err(Refused::NoMemory) if self[id].is_stored() => return Ok(false),
            Err(Refused::NoMemory | Refused::DiskFull | Refused::NoDisk) => {
                return refuse(&self[id], "has no room now: the append will be retried");
            }
        };
        let (topic, entry, has_id) = (&mut self[id], &entry, false);
        if entry.properties.len() < letter.properties.len() {
            cx.warn(
                Warning::OriginDropped,
                entry.messages.into(),
                (&topic.info.name, None),
            );
        }
        topic.on_added(appended.ordinal, Added::Entry { entry, has_id }, subs, cx);
        if let Some(turns) = &mut topic.gate.turns {
            turns.on_letter(true, end);
        }
        if let Some(source) = source.filter(|_| !topic.is_stored()) {
            let (bytes, limit) = (
                pelton_storage::buffer_bytes(entry.payload_bytes()),
                cx.log.backlog_max(),
            );
            if (cx.unread_letters).add(&topic.info.name, source, bytes, limit) {
                self.count_unread_letters(subs, cx);
            }
        }
        Ok(true)
    }

    /// Counts the dead letters in memory that subscriptions without a consumer keep.
    #[cold]
    pub(crate) fn count_unread_letters(&self, subs: &Subscriptions, cx: &mut Ctx) {
        let log = &cx.log;
        let unread_bytes = |name: &str| {
            let topic = self.named(name).filter(|it| !it.is_stored())?;
            let unread =
                (topic.subs_in(subs)).filter(|it| it.keeps_backlog() && it.ports().is_empty());
            let first = unread.map(Subscription::floor).min();
            Some(first.map_or(0, |it| log.memory_bytes_from(topic.info.slot, it)))
        };
        (cx.unread_letters).count((log.backlog_max(), log.unclaimed_bytes()), unread_bytes);
    }

    /// Sends each publish to the topic `id` through the checks, because too many of its dead letters are unread.
    #[cold]
    pub(crate) fn on_unread_letters(
        &mut self,
        id: TopicId,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let topic = &mut self[id];
        topic.gate.has_unread_letters = true;
        topic.update_gate();
        topic.close_tail_for(SendFallback::Limit, subs, cx);
    }
}
