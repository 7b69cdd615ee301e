//! The steps that return dead letters once they are read: append them to their source, and ack them.
//!
//! A letter must not be lost on its way back. So [`Broker::take_back`] replies only once the copy is synced, and the
//! caller then acks the letter in the dead-letter topic ([`Broker::ack_letters`]). A crash between the two leaves it in
//! both places. A subscription that could lose or skip the copy takes no letter back. The exception is a memory topic,
//! where the reply waits for no sync, and a crash loses the copy like any other entry.
//!
//! A returned letter is for one subscription, but it lies in a topic that all of them read. So the others that are durable
//! or read a compacted view ack it as it is appended, in the same commit if they are stored. It also names its
//! subscription, because a seek erases those acks.

use pelton_storage::{Durability, Position};

use super::Broker;
use crate::api::{
    Letter, RETURNED_TO_PROPERTY, Reply, Request, RequestError, RequestId, Response,
    SubscriptionOp, push_property,
};
use crate::ids::SubId;

impl Broker {
    pub(super) fn take_back(
        &mut self,
        id: RequestId,
        sub: SubId,
        letters: Vec<Letter>,
    ) -> Response {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        let info = subs[sub].info();
        let (topic, durability) = (&self.topics[info.topic.id], info.topic.durability);
        if self.producers.is_closed() || self.producers.has_closed(durability) {
            return Err(RequestError::ShuttingDown);
        }
        if !info.durable || durability == Durability::NonPersistent {
            return Err(info.not_possible("keeps no backlog, so it could lose a returned letter"));
        }
        // The copy is not part of a compacted view. Without a consumer, it is unknown who reads that.
        let may_read_view = subs[sub].reads_compacted() || subs[sub].ports().is_empty();
        if subs[sub].is_lossy() || (may_read_view && topic.view(subs).is_some()) {
            return Err(info.not_possible("could skip a returned letter, through keep_newest or a compacted view: send it as a new message"));
        }
        // The others have had the originals. A Pulsar reader waits for the topic's last entry, so it must
        // get the copies too.
        let skips =
            |&&it: &&SubId| it != sub && (subs[it].info().durable || subs[it].reads_compacted());
        let others = Vec::from_iter(topic.subs().iter().filter(skips).copied());
        let stored = others.iter().map(|&it| subs[it].info());
        let stored = Vec::from_iter(stored.filter(|it| it.is_stored()).map(|it| it.key));
        let (topic, slot) = (topic.info().id, topic.info().slot);
        let (first, mut count) = (cx.log.end(slot), 0);
        for mut letter in letters.iter().cloned() {
            if let Some(remove_acked) = self.options.format.remove_acked {
                remove_acked(&mut letter);
            }
            let name = &subs[sub].info().name;
            push_property(&mut letter.properties, RETURNED_TO_PROPERTY, name);
            match self
                .topics
                .append_letter(topic, (&letter, None, &stored), subs, cx)
            {
                Ok(true) => count += 1,
                Ok(false) if count == 0 => {
                    let name = subs[sub].info().name.to_string();
                    let request =
                        Request::Subscription(topic, name, SubscriptionOp::TakeBack(letters));
                    self.waiting_letters
                        .push(id, self.topics[topic].info(), request);
                    return Ok(None);
                }
                Err(error) if count == 0 => return Err(error),
                Ok(false) | Err(_) => break,
            }
        }
        // No pass runs before these acks.
        for other in others {
            subs[other].pass_by(first..first + count as u64, cx);
        }
        (self.commits).await_entries(id, self.topics[topic].info(), Reply::Letters(count), cx)
    }

    pub(super) fn ack_letters(
        &mut self,
        id: RequestId,
        sub: SubId,
        positions: &[Position],
    ) -> Response {
        if self.producers.is_closed() {
            return Err(RequestError::ShuttingDown);
        }
        let whole = Vec::from_iter(positions.iter().map(|&it| (it, Box::default())));
        self.subs[sub].compact(&whole, u64::MAX, &mut self.cx)?;
        self.flush_acks(id, sub)
    }
}
