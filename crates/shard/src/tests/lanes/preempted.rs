//! Lanes that overflow while a sender is preempted in the middle of a push, or after it was.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_broker::fake::Rng;
use pelton_broker::{Handled, Request, ShardOp};
use pelton_rings::Lane;

use super::{Fixture, Next, ack, fixture_with_slots};
use crate::event_loop::inbox::Item;
use crate::port::{Barrier, Control, Ports, Stamped};
use crate::tests::harness::{TIMEOUT, spawn};

const SLOTS: usize = 4;

/// The number of every preempted sender's item. Those have no order among the others.
const PREEMPTED: u64 = u64::MAX;

/// An inbox, and the numbers of the items that it still has to deliver, in order.
struct Model {
    fixture: Fixture,
    sent: u64,
    requests: VecDeque<u64>,
    barriers: VecDeque<u64>,
    acks: VecDeque<u64>,
    /// The items of preempted senders that were pushed and not delivered yet.
    preempted: u64,
}

/// Returns an unfenced request, with `number` as its time of sending.
fn request(number: u64) -> Stamped {
    let (control, _) = Control::request(Request::Shard(ShardOp::Stats), Ports::None);
    Stamped::new(control, number)
}

impl Model {
    fn new() -> Model {
        Model {
            fixture: fixture_with_slots((SLOTS, SLOTS)),
            sent: 0,
            requests: VecDeque::new(),
            barriers: VecDeque::new(),
            acks: VecDeque::new(),
            preempted: 0,
        }
    }

    /// Sends `count` items, through the overflow queue once the lane is full.
    fn send(&mut self, lane: Lane, count: u64) {
        for _ in 0..count {
            self.sent += 1;
            if lane == Lane::Control {
                self.fixture.handle.shared.push_to_self(request(self.sent));
                self.requests.push_back(self.sent);
            } else {
                self.fixture.handle.send_data(ack(self.sent));
                self.acks.push_back(self.sent);
            }
        }
    }

    fn send_barrier(&mut self) {
        self.sent += 1;
        let barrier = Stamped::new(Control::Barrier(Barrier(self.sent)), self.sent);
        self.fixture.handle.shared.push_to_self(barrier);
        self.barriers.push_back(self.sent);
    }

    /// Has another sender push an item, and runs `meanwhile` once it has claimed a slot.
    fn preempt(&mut self, lane: Lane, meanwhile: impl FnOnce(&mut Model)) {
        let shared = Arc::clone(&self.fixture.handle.shared);
        let (ring, mut meanwhile) = (&shared.inbox, Some(meanwhile));
        let pause = || {
            if let Some(meanwhile) = meanwhile.take() {
                meanwhile(self);
            }
        };
        let is_pushed = match lane {
            Lane::Control => ring.push_control_pausing(request(PREEMPTED), pause).is_ok(),
            Lane::Data => ring.push_data_pausing(ack(PREEMPTED), pause).is_ok(),
        };
        self.preempted += u64::from(is_pushed);
    }

    /// Takes up to `count` items as a turn does, and checks their order.
    fn take(&mut self, count: u64) {
        self.fixture.inbox.poll();
        for _ in 0..count {
            match self.fixture.next(|_| Handled::Taken) {
                None => return,
                Some(Next::Data(data)) if data == ack(PREEMPTED) => self.preempted -= 1,
                Some(Next::Data(data)) => assert_eq!(Some(data), self.acks.pop_front().map(ack)),
                Some(Next::Shard(Item::Control(item))) => match (item.control, item.pushed_ns) {
                    (_, PREEMPTED) => self.preempted -= 1,
                    (Control::Barrier(_), number) => {
                        assert_eq!(Some(number), self.barriers.pop_front());
                        assert!(self.acks.front().is_none_or(|&next| next > number));
                    }
                    (_, number) => assert_eq!(Some(number), self.requests.pop_front()),
                },
                Some(other) => panic!("{other:?}"),
            }
        }
    }

    fn assert_all_delivered(&self) {
        let left = [&self.requests, &self.barriers, &self.acks].map(VecDeque::len);
        assert_eq!((left, self.preempted), ([0; 3], 0));
    }

    /// Overflows both lanes, with enough requests to use up the credit, and expects every item.
    fn overflow_and_drain(&mut self) {
        self.send(Lane::Control, 100);
        self.send(Lane::Data, 100);
        self.take(u64::MAX);
        self.assert_all_delivered();
    }

    /// Takes random steps, with up to `preemptions` senders preempted at once.
    fn play(&mut self, rng: &mut Rng, preemptions: usize) {
        for _ in 0..10 {
            let lane = [Lane::Control, Lane::Data][rng.below(2) as usize];
            match rng.below(10) {
                0 => self.send(lane, rng.below(50)),
                1 => self.send(lane, rng.below(4)),
                2 | 3 => self.send_barrier(),
                4 => self.fixture.inbox.pass_stalled(),
                5 | 6 if preemptions > 0 => self.preempt(lane, |it| it.play(rng, preemptions - 1)),
                _ => self.take(rng.below(64)),
            }
        }
    }
}

/// Runs `test` on a thread of its own, so that an inbox that loops for ever fails it.
fn assert_ends(test: impl FnOnce(&mut Model) + Send + 'static) {
    let (done, is_done) = crossbeam_channel::bounded(1);
    spawn(move || {
        test(&mut Model::new());
        done.send(())
    });
    assert_eq!(is_done.recv_timeout(TIMEOUT), Ok(()));
}

#[test]
fn overflowed_items_do_not_wait_for_a_preempted_sender() {
    for lane in [Lane::Data, Lane::Control] {
        assert_ends(move |model| {
            model.preempt(lane, Model::overflow_and_drain);
            assert_eq!(model.preempted, 1, "the sender pushes again");
            model.overflow_and_drain();
        });
    }
}

/// A slot that the shard has passed over stays unused in the next lap, although its sender may have
/// finished long ago.
#[test]
fn overflowed_items_do_not_wait_for_the_gap_that_a_sender_has_left() {
    for lane in [Lane::Control, Lane::Data] {
        assert_ends(move |model| {
            model.preempt(lane, |it| it.fixture.inbox.pass_stalled());
            model.take(1);
            model.assert_all_delivered();
            model.overflow_and_drain();
        });
    }
}

/// A shutdown closes the broker as soon as the depths are 0.
#[test]
fn a_request_counts_as_queued_after_its_fence_has_opened() {
    Model::new().preempt(Lane::Data, |model| {
        model.send_barrier();
        model.take(1);
        model.fixture.inbox.pass_stalled();
        assert_eq!(model.fixture.inbox.depths(), (1, 0));
    });
}

#[test]
fn random_preemptions_and_overflows_keep_every_item_and_its_order() {
    for seed in 0..1_000 {
        println!("seed {seed}");
        assert_ends(move |model| {
            model.play(&mut Rng(seed), SLOTS);
            // More items would open a fence that was forgotten, so half of the seeds first drain
            // the lanes as a shard does before it sleeps.
            if seed % 2 == 0 {
                for _ in 0..=2 * SLOTS {
                    model.fixture.inbox.pass_stalled();
                    model.take(u64::MAX);
                }
                model.assert_all_delivered();
            }
            model.overflow_and_drain();
        });
    }
}
