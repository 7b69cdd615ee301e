//! Appends dead letters, and those that are returned to their source.

use pelton_storage::{NewEntry, Refused, Ticket};

use super::Topics;
use super::shedding::WaitingEntry;
use crate::api::{AckSet, Chunk, Letter, RequestError, Resource, TopicId};
use crate::context::Ctx;
use crate::subscription::Subscriptions;

impl Topics {
    /// Appends a letter from another topic to the topic `id`. Returns the commit that will contain it.
    pub(crate) fn append_letter(
        &mut self,
        id: TopicId,
        letter: &Letter,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<Ticket, RequestError> {
        let refuse = |why| {
            Err(RequestError::not_possible(
                Resource::Topic,
                &letter.topic,
                why,
            ))
        };
        let topic = &mut self[id];
        topic.check_open()?;
        topic.bypass_tail(subs, cx);
        let chunk = Chunk::read(&letter.properties);
        if chunk.is_none_or(|it| it.id == 0) && topic.check_quota(subs, cx).is_some() {
            return refuse("is at its backlog quota: the append will be retried");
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
        let mut appended = cx.log.append(topic.info.slot, &entry, cx.now.mono_ns);
        // A letter adds properties that name its origin, so the copy of a very large entry may not
        // fit. It is then stored without them rather than not at all, unless they are needed to
        // reassemble chunks or to tell which messages of a batch are acked.
        if matches!(appended, Err(Refused::TooLarge))
            && chunk.is_none()
            && AckSet::of_letter(letter.messages, &letter.properties).is_none()
        {
            entry.properties = &[];
            appended = cx.log.append(topic.info.slot, &entry, cx.now.mono_ns);
        }
        let appended = match appended {
            Ok(appended) => appended,
            Err(Refused::Poisoned) => {
                cx.check_log()?;
                return Err(RequestError::Poisoned {
                    error: String::new(),
                });
            }
            Err(Refused::TooLarge) => return refuse("cannot hold an entry of that size"),
            Err(cause @ (Refused::NoMemory | Refused::DiskFull | Refused::NoDisk)) => {
                // As for a publish. Otherwise a stalled lossy subscription could keep the memory for good.
                if matches!(cause, Refused::NoMemory) && !topic.is_stored() {
                    let waiting = WaitingEntry {
                        topic: id,
                        bytes: entry.payload_bytes(),
                        chunk,
                    };
                    self.make_room(waiting, subs, cx);
                }
                return refuse("has no room now: the append will be retried");
            }
        };
        topic.on_appended(appended.ordinal, &entry, subs, cx);
        if topic.policy.backlog_quota.is_limited() {
            topic.add_backlog(entry.payload_bytes() as u64, cx.now.wall_ms, cx);
        }
        Ok(appended.ticket)
    }
}
