//! Tells a consumer with an empty queue whether more is on its way.
//!
//! A program that prefers one consumer to another needs this. The preferred queue also runs empty in
//! the middle of a backlog, whenever the application is quicker than the next pass or read.

use pelton_flow::Question;

use crate::api::{ConsumerId, Effect};
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::Subscription;
use crate::subscription::table::Subscriptions;

/// The consumers that wait for an answer.
pub(crate) type Questions = Vec<(ConsumerId, Question)>;

impl Subscriptions {
    #[cold]
    #[inline(never)]
    pub(crate) fn ask_if_drained(&mut self, id: ConsumerId, question: Question, cx: &mut Ctx) {
        // The next entry may wait for the ack of the last, because of its key or of a cap.
        self.collect_earlier_acks(Port(id.slot), cx);
        if let Some(consumer) = cx.consumers.current(id) {
            let sub = &mut self[consumer.sub()];
            sub.questions.push((id, question));
            // The consumer may have granted permits just before it asked, and the notice of that
            // can arrive after the question. Look at them now, or the answer could wrongly be
            // "drained".
            sub.check_demand(Port(id.slot), cx);
            sub.wake_consumer(Port(id.slot), cx);
        }
    }
}

impl Subscription {
    /// Answers the open questions after a pass.
    ///
    /// A question lapses if the consumer has been given more since it asked. It stays open if
    /// another pass is sure to come and could serve that consumer. Otherwise the consumer is told
    /// that it has drained the subscription.
    #[cold]
    #[inline(never)]
    pub(super) fn answer_if_drained(&mut self, cx: &mut Ctx) {
        let has_next_pass = self.is_scheduled()
            || (self.reads.is_waiting()
                && cx.log.reads(self.slot()).0 > 0
                && !cx.log.has_read_failure(self.slot()))
            || cx.scheduler.awaiting_commit.contains(&self.info.id);
        self.questions.retain(|&(id, question)| {
            let Some(consumer) = cx.consumers.current(id) else {
                return false;
            };
            if consumer.account().delivered() != question.received {
                // An offer wakes only one worker of a pool, but others may wait for the answer.
                cx.effects.extend(
                    consumer
                        .is_pool()
                        .then_some(Effect::Answered { consumer: id }),
                );
                return false;
            }
            let may_get_more = has_next_pass
                && consumer.is_eligible()
                && self.selector.active().is_none_or(|it| it.0 == id.slot);
            if !may_get_more {
                consumer.account().notices().confirm_drained(question);
                cx.effects.push_back(Effect::Answered { consumer: id });
            }
            may_get_more
        });
    }
}
