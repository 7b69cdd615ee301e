//! The state of one attached producer.

use pelton_storage::Encoding;

use super::dedup::SequenceScope;
use crate::api::{
    Exemption, Numbered, OpenProducer, ProducerId, Publish, Refusal, StopOn, TopicId,
    producer_number,
};

/// An attached producer.
#[derive(Debug)]
pub(crate) struct Producer {
    id: ProducerId,
    topic: TopicId,
    /// See [`OpenProducer::token`].
    token: u64,
    /// The hash of its name, stored with each entry.
    name_hash: u64,
    scope: SequenceScope,
    encoding: Encoding,
    fenced: bool,
    stop_on: StopOn,
    passes_quota: bool,
    /// True after a refusal in `stop_on`. It stays attached, so it migrates with its topic.
    stopped: bool,
    /// The last opening of the shared tail for which it got credit for its sequence ids.
    credit: u64,
    /// Whether it has had its [`Effect::Tail`](crate::Effect::Tail).
    has_tail: bool,
    /// Whether it is in its topic's line for room.
    is_waiting: bool,
    /// Whether its atomic write has had its turn at this topic's quota, and now waits for another topic.
    has_had_turn: bool,
}

impl Producer {
    pub(in crate::topic) fn new(id: ProducerId, topic: TopicId, request: &OpenProducer) -> Self {
        Self {
            id,
            topic,
            token: request.token,
            name_hash: producer_number(&request.name),
            scope: SequenceScope::new(&request.name, id),
            encoding: request.encoding,
            fenced: false,
            stop_on: request.stop_on,
            passes_quota: request.passes_quota,
            stopped: false,
            credit: 0,
            has_tail: false,
            is_waiting: false,
            has_had_turn: false,
        }
    }

    pub(crate) fn id(&self) -> ProducerId {
        self.id
    }

    pub(crate) fn topic(&self) -> TopicId {
        self.topic
    }

    pub(in crate::topic) fn token(&self) -> u64 {
        self.token
    }

    pub(in crate::topic) fn name_hash(&self) -> u64 {
        self.name_hash
    }

    pub(in crate::topic) fn scope(&self) -> SequenceScope {
        self.scope
    }

    pub(in crate::topic) fn record_stored(&mut self, numbered: Numbered) {
        self.scope.record_stored(numbered);
    }

    /// Returns `false` if it has credit for this opening already.
    pub(in crate::topic) fn set_credit(&mut self, opening: u64) -> bool {
        std::mem::replace(&mut self.credit, opening) != opening
    }

    /// Returns whether it should get a tail that has a watermark, at most once. A forwarder takes an append
    /// for stored, and so gets none.
    pub(in crate::topic) fn take_wants_tail(&mut self) -> bool {
        !std::mem::replace(&mut self.has_tail, true)
            && self.encoding == Encoding::Native
            && !self.is_forwarder()
    }

    pub(in crate::topic) fn encoding(&self) -> Encoding {
        self.encoding
    }

    pub(in crate::topic) fn stop_on(&self) -> StopOn {
        self.stop_on
    }

    /// Returns whether it stores the outputs of a stage or an atomic writer.
    pub(in crate::topic) fn is_forwarder(&self) -> bool {
        self.stop_on.is_forwarder()
    }

    /// Returns whether a quota that holds producers does so for this one, instead of refusing its entry.
    pub(in crate::topic) fn waits_at_quota(&self) -> bool {
        matches!(self.stop_on, StopOn::Never | StopOn::Numbered) || self.is_forwarder()
    }

    /// Returns whether `entry` is a follow-up, or passes the quota for another reason.
    pub(in crate::topic) fn passes_quota(&self, entry: &Publish<'_>) -> bool {
        self.passes_quota || entry.exemption >= Exemption::FollowUp
    }

    pub(in crate::topic) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Returns the previous value.
    pub(super) fn set_waiting(&mut self, is_waiting: bool) -> bool {
        std::mem::replace(&mut self.is_waiting, is_waiting)
    }

    pub(in crate::topic) fn has_had_turn(&self) -> bool {
        self.has_had_turn
    }

    pub(in crate::topic) fn set_had_turn(&mut self, has_had_turn: bool) {
        self.has_had_turn = has_had_turn;
    }

    pub(in crate::topic) fn stopped(&self) -> bool {
        self.stopped
    }

    /// Refuses all further entries. Returns `false` if it had stopped already.
    pub(in crate::topic) fn stop(&mut self) -> bool {
        !std::mem::replace(&mut self.stopped, true)
    }

    pub(in crate::topic) fn is_fenced(&self) -> bool {
        self.fenced
    }

    pub(in crate::topic) fn fence(&mut self) {
        self.fenced = true;
    }

    pub(in crate::topic) fn rebind(&mut self, topic: TopicId) {
        self.topic = topic;
    }

    /// Checks that it may publish an entry.
    pub(in crate::topic) fn admit(&self) -> Result<(), Refusal> {
        if self.fenced {
            return Err(Refusal::Fenced);
        }
        if self.stopped {
            return Err(Refusal::Closed);
        }
        Ok(())
    }
}
