//! Producer access modes: shared, exclusive, waiting and fencing.

use std::collections::VecDeque;
use std::sync::Weak;

use pelton_storage::{Encoding, Log};

use super::publish::Producers;
use crate::api::{
    BacklogPolicy, Effect, OpenProducer, OpenedProducer, ProducerAccess, ProducerId, RecentChunks,
    RequestError, RequestId, Resource, WriterState,
};
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::Topic;
use crate::topic::producers::producer::Producer;

/// The producers of one topic. The counts match the flags of its [`Producer`]s.
#[derive(Debug, Default)]
pub(crate) struct Access {
    /// Producers that are not fenced.
    attached: u32,
    fenced: u32,
    stopped: u32,
    exclusive: bool,
    /// Incremented whenever a different producer gets exclusive access.
    epoch: Option<u64>,
    /// Requests for exclusive access, in order of arrival.
    waiting: VecDeque<(RequestId, OpenProducer)>,
    /// The atomic writers that have it as a source or a destination, including some that are gone.
    writers: Vec<Weak<WriterState>>,
}

/// How a new producer is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admit {
    Shared,
    Exclusive,
    Queued,
}

impl Access {
    pub(in crate::topic) fn with_epoch(epoch: Option<u64>) -> Self {
        Self {
            epoch,
            ..Self::default()
        }
    }

    pub(in crate::topic) fn epoch(&self) -> Option<u64> {
        self.epoch
    }

    pub(in crate::topic) fn attached(&self) -> u32 {
        self.attached
    }

    pub(in crate::topic) fn users(&self) -> usize {
        (self.attached + self.fenced) as usize + self.waiting.len()
    }

    pub(in crate::topic) fn has_blocked(&self) -> bool {
        self.fenced > 0 || self.stopped > 0
    }

    fn admit(&self, request: &OpenProducer, topic: String) -> Result<Admit, RequestError> {
        let is_free = self.attached == 0 && self.waiting.is_empty();
        let is_stale = request
            .topic_epoch
            .is_some_and(|epoch| Some(epoch) < self.epoch);
        match request.access {
            ProducerAccess::Shared if self.exclusive || !self.waiting.is_empty() => {
                Err(RequestError::ProducerBusy { topic })
            }
            ProducerAccess::Shared => Ok(Admit::Shared),
            _ if is_stale => Err(RequestError::ProducerFenced { topic }),
            ProducerAccess::Exclusive if !is_free => Err(RequestError::ProducerFenced { topic }),
            ProducerAccess::WaitForExclusive if !is_free => Ok(Admit::Queued),
            _ => Ok(Admit::Exclusive),
        }
    }

    pub(in crate::topic) fn refuse_waiting(&mut self, error: &RequestError, cx: &mut Ctx) {
        for (id, _) in self.waiting.drain(..) {
            cx.respond(id, Err(error.clone()));
        }
    }

    pub(crate) fn add_writer(&mut self, writer: Weak<WriterState>) {
        self.writers.retain(|it| it.strong_count() > 0);
        self.writers.push(writer);
    }

    /// Counts the atomic writers that keep the topic on this shard.
    pub(crate) fn writers(&self) -> usize {
        self.writers
            .iter()
            .filter(|it| it.strong_count() > 0)
            .count()
    }

    pub(crate) fn queue_producer(&mut self, id: RequestId, request: OpenProducer) {
        self.waiting.push_back((id, request));
    }

    pub(crate) fn has_waiting_producer(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Removes the first waiting producer, if the topic is free.
    pub(crate) fn pop_waiting_producer(&mut self) -> Option<(RequestId, OpenProducer)> {
        match self.attached {
            0 => self.waiting.pop_front(),
            _ => None,
        }
    }

    /// Refuses the waiting producers that are `selected`.
    pub(crate) fn cancel_waiting(
        &mut self,
        selected: impl Fn(&OpenProducer) -> bool,
        cx: &mut Ctx,
    ) {
        self.waiting.retain(|(id, request)| {
            if selected(request) {
                let (name, why) = (&request.name, "was closed while it waited for its topic");
                cx.respond(
                    *id,
                    Err(RequestError::not_possible(Resource::Producer, name, why)),
                );
            }
            !selected(request)
        });
    }

    /// Returns the epoch for an exclusive producer and whether it is new. The last holder keeps its
    /// epoch, even if a restore has made the topic forget it. Its predecessors then stay fenced.
    pub(crate) fn epoch_for(&self, request: &OpenProducer) -> (u64, bool) {
        let current = self.epoch;
        match request.topic_epoch {
            Some(epoch) if Some(epoch) >= current => (epoch, Some(epoch) > current),
            _ => (current.map_or(0, |epoch| epoch.saturating_add(1)), true),
        }
    }
}

impl Topic {
    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn access_mut(&mut self) -> &mut Access {
        &mut self.access
    }

    pub(crate) fn admit_producer(
        &mut self,
        request: &OpenProducer,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Result<Admit, RequestError> {
        self.check_open()?;
        let topic = self.info.name.to_string();
        match self.check_quota_exactly(subs, cx) {
            // A service that restarts with a full queue opens its producers before it starts the
            // workers that would make room.
            Some(BacklogPolicy::ProducerRequestHold) if request.encoding == Encoding::Native => {
                self.access.admit(request, topic)
            }
            Some(policy) if !request.opens_over_quota => {
                Err(RequestError::BacklogQuota { topic, policy })
            }
            _ => self.access.admit(request, topic),
        }
    }

    /// Returns whether the reply to `request` depends on the producers that are attached.
    pub(crate) fn depends_on_producers(&self, request: &OpenProducer) -> bool {
        request.access != ProducerAccess::Shared
            || self.access.exclusive
            || self.access.has_waiting_producer()
            // Follow-ups have no sequence ids, and must not wait for entries that the quota holds.
            || (self.policy.deduplication_enabled && !request.passes_quota)
    }

    /// Reserves the topic for the producer that attaches next, fencing the others if requested.
    pub(crate) fn grant_exclusive(
        &mut self,
        access: ProducerAccess,
        epoch: u64,
        producers: &mut Producers,
        cx: &mut Ctx,
    ) {
        if access == ProducerAccess::ExclusiveWithFencing {
            for producer in producers
                .iter_mut()
                .filter(|it| it.topic() == self.info.id && !it.is_fenced())
            {
                producer.fence();
                self.access.attached -= 1;
                self.access.fenced += 1;
                cx.effects.push_back(Effect::Fenced {
                    producer: producer.id(),
                });
            }
            self.update_gate();
            let topic = self.info.name.to_string();
            self.access
                .refuse_waiting(&RequestError::ProducerFenced { topic }, cx);
        }
        self.access.exclusive = true;
        self.access.epoch = Some(epoch);
    }

    pub(crate) fn attach_producer(
        &mut self,
        request: &OpenProducer,
        serial: u32,
        producers: &mut Producers,
        log: &mut Log,
    ) -> OpenedProducer {
        let id = ProducerId {
            slot: request.slot,
            serial,
        };
        let mut producer = Producer::new(id, self.info.id, request);
        if producers.has_closed(self.info.durability) {
            self.stop_producer(&mut producer);
        }
        let name_hash = producer.name_hash();
        self.names.open(&producer, self.info.slot, log);
        producers.insert(producer, self.info.id);
        self.access.attached += 1;
        let last_sequence = |key| log.last_sequence(self.info.slot, key);
        OpenedProducer {
            id,
            topic_epoch: self.access.epoch,
            deduplicates: self.policy.deduplication_enabled,
            last_sequence: last_sequence(name_hash).filter(|_| self.policy.deduplication_enabled),
            recent_chunks: RecentChunks::load(name_hash, last_sequence),
        }
    }

    /// Refuses all further entries of a producer.
    pub(super) fn stop_producer(&mut self, producer: &mut Producer) {
        if producer.stop() {
            self.access.stopped += 1;
            self.update_gate();
        }
    }

    /// Returns true if this leaves the topic free.
    pub(crate) fn detach_producer(&mut self, producer: &mut Producer) -> bool {
        self.leave_line(producer);
        let access = &mut self.access;
        access.stopped -= u32::from(producer.stopped());
        if producer.is_fenced() {
            access.fenced -= 1;
        } else {
            access.attached -= 1;
            access.exclusive &= access.attached > 0;
        }
        self.update_gate();
        !producer.is_fenced() && self.access.attached == 0
    }
}
