//! Where the time of entries goes, from their arrival to their ack (rules D153 and D154).
//!
//! A shard follows a sample of its entries, so that all others pay one comparison. A followed entry is
//! in exactly one [`Stage`] at any instant, and is looked at whenever its subscription has had a pass or
//! acks: its stages add up to its whole time, to the nanosecond.
//!
//! Two stages begin and end within a turn. In a turn that has such an entry the shell reads the clock
//! for it: [`Broker::end_lap`].

use std::ops::Range;

use pelton_metrics::{Stage, StageTimes};
use pelton_storage::Durability;

use crate::broker::SubIndex;
use crate::subscription::Subscription;
use crate::window::State;
use crate::{Broker, Effect};

/// The first entry that a shard takes after so long is followed.
const SAMPLE_EVERY_NS: u64 = 1_000_000;

/// Entries that one subscription follows at a time.
const FOLLOWED_MAX: usize = 8;

/// An entry on its way to the ack of one subscription.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Followed {
    ordinal: u64,
    stage: Stage,
    since_ns: u64,
    spent_ns: StageTimes,
    /// Itself, and neighbours that there was no room for.
    samples: u32,
    /// The stage that it has gone through in this turn, while that has no time yet.
    lap: Option<Stage>,
}

/// Subscriptions with a followed entry that went through a stage in the turn of `turn_ns`.
#[derive(Debug, Default)]
pub(crate) struct Laps {
    turn_ns: u64,
    subs: Vec<SubIndex>,
}

impl Laps {
    fn note(&mut self, index: SubIndex, turn_ns: u64) {
        if std::mem::replace(&mut self.turn_ns, turn_ns) != turn_ns {
            self.subs.clear(); // a shell without a clock leaves them
        }
        self.subs.push(index);
    }
}

impl Broker {
    /// Whether [`Broker::end_lap`] has anything to time.
    #[inline]
    #[must_use]
    pub fn is_in_lap(&self) -> bool {
        !self.laps.subs.is_empty()
    }

    /// The appends of this turn, or its hand-overs, were done at that monotonic nanosecond.
    #[cold]
    pub fn end_lap(&mut self, at_ns: u64) {
        for index in self.laps.subs.drain(..) {
            let sub = self.subs[index.0 as usize].iter_mut();
            for entry in sub.flat_map(|sub| &mut sub.followed) {
                if let Some(lap) = entry.lap.take() {
                    let next = std::mem::replace(&mut entry.stage, lap);
                    entry.enter(next, at_ns);
                }
            }
        }
    }

    /// Every subscription of the topic follows an entry that was appended just now.
    #[cold]
    pub(crate) fn follow(&mut self, topic: u32, ordinal: u64, arrived_ns: u64) {
        let now_ns = self.now.mono_ns;
        self.next_sample_ns = now_ns.saturating_add(SAMPLE_EVERY_NS);
        let topic = self.topics[topic as usize].as_ref().expect("appended to");
        if topic.durability == Durability::NonPersistent {
            return; // nobody acks
        }
        let mut entry = Followed {
            ordinal,
            stage: Stage::Received,
            since_ns: arrived_ns,
            spent_ns: StageTimes::default(),
            samples: 1,
            lap: None,
        };
        entry.enter(Stage::Durable, now_ns);
        entry.lap = Some(Stage::Appended);
        for index in &topic.subs {
            let sub = self.subs[index.0 as usize].as_mut().expect("a topic's own");
            make_room(&mut sub.followed);
            sub.followed.push(entry);
            self.laps.note(*index, now_ns);
        }
    }

    /// After a pass or acks: what each followed entry waits for from now on.
    #[cold]
    pub(crate) fn look_at_followed(&mut self, index: SubIndex) {
        let sub = self.subs[index.0 as usize].as_mut().expect("it follows");
        let (ready_end, held_up_by) = (self.log.ready_end(sub.slot), sub.held_up_by());
        sub.followed.retain_mut(|entry| {
            let state = sub.window.get(entry.ordinal);
            let stage = match state {
                // It does not end by the ack of a consumer that has it.
                State::Acked if entry.stage != Stage::Acked => return false,
                State::DeadLettering | State::Damaged => return false,
                State::Held(_) | State::Acked => Stage::Acked,
                State::Delayed | State::Later => Stage::Planned,
                State::Unread if entry.ordinal >= ready_end => Stage::Durable,
                State::Unread | State::Replay => held_up_by,
            };
            let has_gone = stage == Stage::Acked && entry.stage != stage;
            entry.enter(stage, self.now.mono_ns);
            if has_gone {
                entry.lap = Some(Stage::HandedOver);
                self.laps.note(index, self.now.mono_ns);
            }
            if state == State::Acked {
                let (spent_ns, samples) = (entry.spent_ns, entry.samples);
                self.effects.push_back(Effect::Stages { spent_ns, samples });
            }
            state != State::Acked
        });
    }
}

impl Subscription {
    /// The engine itself is done with these entries: they have no time until an ack.
    pub(crate) fn unfollow(&mut self, ordinals: &Range<u64>) {
        self.followed
            .retain(|entry| !ordinals.contains(&entry.ordinal));
    }

    /// What entries wait for that are durable and due, and were not handed over.
    fn held_up_by(&self) -> Stage {
        if self.waits_for_tokens() {
            Stage::LimiterWait
        } else if self.wanted {
            Stage::Planned
        } else if self.awaits_ns.is_some() {
            Stage::Read
        } else {
            Stage::PermitWait
        }
    }
}

impl Followed {
    fn enter(&mut self, stage: Stage, now_ns: u64) {
        self.spent_ns[self.stage as usize] += now_ns.saturating_sub(self.since_ns);
        (self.stage, self.since_ns) = (stage, now_ns.max(self.since_ns));
    }
}

/// Of the two neighbours that stand for the fewest samples, one stands for both. To leave the new entry
/// out instead would sample least when entries take longest (coordinated omission).
fn make_room(followed: &mut Vec<Followed>) {
    if followed.len() < FOLLOWED_MAX {
        return followed.reserve_exact(FOLLOWED_MAX - followed.len());
    }
    let pairs = followed.windows(2).zip(0..);
    let sums = pairs.map(|(pair, at)| (pair[0].samples.saturating_add(pair[1].samples), at));
    let (samples, at) = sums.min().expect("more than one is followed");
    followed.remove(at + usize::from(followed[at].samples > followed[at + 1].samples));
    followed[at].samples = samples;
}
