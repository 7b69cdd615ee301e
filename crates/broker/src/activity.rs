//! What consumers and subscriptions did, and when: kept for statistics alone (rules D147 to D150).
//!
//! Instants are monotonic nanoseconds, 0 for never. What follows from other counts is not kept: a
//! consumer has acked what it got and neither holds nor lost.

use std::collections::BTreeMap;

use pelton_metrics::Lapse;

use crate::Broker;
use crate::broker::SubIndex;
use crate::selector::Selector;
use crate::subscription::{Consumer, Subscription};

/// Of one attachment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    pub(crate) delivered_bytes: u64,
    /// Messages that it gave back.
    pub(crate) returned_messages: u64,
    /// Messages that needed no ack in the end: expired, evicted, or never stored.
    pub(crate) excused_messages: u64,
    pub(crate) chunked_messages: u64,
    pub(crate) drained_keys: u64,
    /// Its grants, as far as they were noticed.
    granted: u64,
    pub(crate) first_flow_ns: u64,
    pub(crate) flow_ns: u64,
    pub(crate) first_sent_ns: u64,
    pub(crate) acked_ns: u64,
}

/// Of a subscription.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) returned_messages: u64,
    pub(crate) chunked_messages: u64,
    pub(crate) drained_keys: u64,
    /// Of attachments that have ended: the permits they had left, their last grant and ack.
    pub(crate) revoked_permits: i64,
    pub(crate) flow_ns: u64,
    pub(crate) acked_ns: u64,
    /// The first entry that is not acked, and since when that is so.
    pub(crate) floor: u64,
    pub(crate) floor_ns: u64,
    /// Rises whenever what was about to be sent is void (rule D59).
    pub(crate) read_epoch: u64,
    /// Since when a new active consumer waits for the old one.
    pub(crate) failover_ns: Option<u64>,
    /// Hashes that are draining: since when, and the port slot of who holds them.
    drains: BTreeMap<u16, (u64, u32)>,
    /// Of these, the ones that have ended and are not yet counted.
    pub(crate) drained: Vec<u16>,
}

impl Activity {
    /// A grant is one store and reads no clock: it is dated when the shard notices it.
    #[inline(always)]
    pub(crate) fn see_grants(&mut self, granted: u64, at_ns: u64) {
        if granted != self.granted {
            if self.granted == 0 {
                self.first_flow_ns = at_ns;
            }
            (self.granted, self.flow_ns) = (granted, at_ns.max(self.flow_ns));
        }
    }
}

impl Consumer {
    /// A run was handed over.
    #[inline(always)]
    pub(crate) fn note_sent(&mut self, bytes: u64, now_ns: u64) {
        let activity = &mut self.activity;
        activity.see_grants(self.account.granted(), self.moved_ns);
        activity.delivered_bytes = activity.delivered_bytes.wrapping_add(bytes);
        if activity.first_sent_ns == 0 {
            activity.first_sent_ns = now_ns;
        }
        self.moved_ns = now_ns;
    }

    /// As of now. A grant that nobody announced came after the last hand-over, and is dated to that.
    pub(crate) fn activity(&self) -> Activity {
        let mut activity = self.activity;
        activity.see_grants(self.account.granted(), self.moved_ns);
        activity
    }
}

impl History {
    pub(crate) fn from_floor(floor: u64) -> History {
        History {
            floor,
            ..History::default()
        }
    }

    /// An attachment ends.
    pub(crate) fn inherit(&mut self, consumer: &Consumer) {
        let (activity, left) = (consumer.activity(), consumer.account.available());
        self.revoked_permits = self.revoked_permits.saturating_add(left);
        self.flow_ns = self.flow_ns.max(activity.flow_ns);
        self.acked_ns = self.acked_ns.max(activity.acked_ns);
    }
}

impl Subscription {
    /// After acks: mark-delete may have moved.
    #[inline(always)]
    pub(crate) fn note_floor(&mut self, now_ns: u64) {
        let floor = self.window.floor();
        if floor > self.history.floor {
            (self.history.floor, self.history.floor_ns) = (floor, now_ns);
        }
    }
}

impl Broker {
    /// Owners have changed: drains begin, and those end whose hash is back with its holder.
    pub(crate) fn look_at_drains(&mut self, index: SubIndex) {
        self.count_drained(index);
        let now_ns = self.now.mono_ns;
        let sub = self.sub_mut(index);
        let (Selector::KeyShared(order), history) = (&sub.selector, &mut sub.history) else {
            return;
        };
        let mut ended = history.drains.clone();
        for drain in order.draining() {
            if ended.remove(&drain.hash).is_none() {
                history.drains.insert(drain.hash, (now_ns, drain.holder));
            }
        }
        history.drained.extend(ended.into_keys());
        self.count_drained(index);
    }

    pub(crate) fn count_drained(&mut self, index: SubIndex) {
        let sub = self.subs[index.0 as usize].as_mut().expect("in use");
        while let Some(hash) = sub.history.drained.pop() {
            let Some((since_ns, holder)) = sub.history.drains.remove(&hash) else {
                continue; // of one who left: nobody had to wait for it
            };
            let took_ns = self.now.mono_ns.saturating_sub(since_ns);
            self.tally.lapse_ns(Lapse::KeyDrain, took_ns);
            sub.history.drained_keys += 1;
            if let Some(holder) = self.consumers[holder as usize].as_mut() {
                holder.activity.drained_keys += 1;
            }
        }
    }
}
