//! Producer access modes and deduplication.

use pelton_storage::Durability;

use super::disk::FakeDisk;
use super::world::World;
use crate::{
    BacklogPolicy, DeduplicationLimits, Effect, NamedOp, Numbered, OpenProducer, OpenedProducer,
    Outcome, Policy, ProducerAccess, ProducerId, Refusal, Reply, Request, RequestError, TopicOp,
    TopicRecord,
};

impl World {
    fn open_producer(
        &mut self,
        slot: u32,
        access: ProducerAccess,
        topic_epoch: Option<u64>,
    ) -> Result<OpenedProducer, RequestError> {
        let asked = OpenProducer {
            slot,
            access,
            topic_epoch,
            ..OpenProducer::shared(self.topic, "p")
        };
        self.ask(asked.into()).map(producer)
    }

    /// Requests a producer that must wait for exclusive access.
    fn wait_for_topic(&mut self, slot: u32) {
        let asked = OpenProducer {
            slot,
            access: ProducerAccess::WaitForExclusive,
            ..OpenProducer::shared(self.topic, "p")
        };
        self.begin(asked.into());
        self.run_until_idle();
        assert!(self.replies.is_empty(), "it waits");
    }

    fn close_producer(&mut self, producer: ProducerId) {
        self.begin(Request::CloseProducer { producer });
        self.run_until_idle();
        let done = self.replies.remove(0);
        assert!(matches!(done, Ok(Reply::Done)), "{done:?}");
    }

    /// Publishes an entry and returns the outcome.
    fn publish_by(&mut self, producer: ProducerId, numbered: Option<Numbered>) -> Outcome {
        (self.producer, self.sequence) = (producer, self.sequence + 1);
        self.receipts.clear();
        self.publish_with(|entry| entry.numbered = numbered);
        // An inline log writes one slice per turn.
        for _ in 0..4 {
            self.run_until_idle();
        }
        let [receipts] = self.receipts[..] else {
            panic!("one receipt: {:?}", self.receipts)
        };
        assert_eq!((receipts.producer, receipts.count), (producer, 1));
        receipts.outcome
    }

    fn publish_one(&mut self, sequence: u64) -> Outcome {
        self.publish_by(self.producer, one(sequence))
    }
}

fn producer(reply: Reply) -> OpenedProducer {
    match reply {
        Reply::Producer(opened) => opened,
        other => panic!("{other:?}"),
    }
}

fn one(sequence: u64) -> Option<Numbered> {
    Some(Numbered::new(sequence, sequence))
}

fn deduplicates() -> Policy {
    Policy {
        deduplication_enabled: true,
        ..Policy::default()
    }
}

const DURABILITIES: [Durability; 3] = [Durability::Memory, Durability::Written, Durability::Synced];

#[test]
fn exclusive_producer_blocks_others_until_it_closes() {
    for durability in DURABILITIES {
        let mut world = World::with(durability);
        let shared = world.producer;
        let busy = |opened| matches!(opened, Err(RequestError::ProducerBusy { .. }));
        let fenced = |opened| matches!(opened, Err(RequestError::ProducerFenced { .. }));
        assert!(fenced(world.open_producer(
            1,
            ProducerAccess::Exclusive,
            None
        )));
        world.wait_for_topic(1);
        assert!(busy(world.open_producer(2, ProducerAccess::Shared, None)));
        assert!(fenced(world.open_producer(
            2,
            ProducerAccess::Exclusive,
            None
        )));
        world.wait_for_topic(2);
        world.begin(Request::CloseProducer { producer: shared });
        world.run_until_idle();
        let replies = std::mem::take(&mut world.replies);
        let first = replies.into_iter().find_map(|reply| match reply {
            Ok(Reply::Producer(opened)) => Some(opened),
            _ => None,
        });
        let first = first.expect("its turn has come");
        assert_eq!((first.id.slot, first.topic_epoch), (1, Some(0)));
        assert!(matches!(
            world.publish_by(first.id, None),
            Outcome::Stored(_)
        ));
        let name = "t".to_owned();
        let in_use = world.ask(Request::Named(name, NamedOp::Delete));
        assert!(matches!(in_use, Err(RequestError::InUse { users: 2, .. })));
        world.begin(Request::CloseProducer { producer: first.id });
        world.run_until_idle();
        let second = world.replies.iter().find_map(|reply| match reply {
            Ok(Reply::Producer(opened)) => Some(*opened),
            _ => None,
        });
        let second = second.expect("and that of the next");
        assert_eq!((second.id.slot, second.topic_epoch), (2, Some(1)));
    }
}

#[test]
fn cancelled_waiting_producer_does_not_block_others() {
    let mut world = World::with(Durability::Synced);
    let shared = world.producer;
    world.wait_for_topic(1);
    let topic = world.topic;
    let cancel = |name: &str| Request::Topic(topic, TopicOp::CancelProducer(name.into()));
    // Cancelling a producer that is not waiting has no effect.
    assert!(matches!(world.ask(cancel("q")), Ok(Reply::Done)));
    world.begin(cancel("p"));
    world.run_until_idle();
    let replies = std::mem::take(&mut world.replies);
    let [Err(RequestError::NotPossible { .. }), Ok(Reply::Done)] = &replies[..] else {
        panic!("{replies:?}")
    };
    assert!(matches!(world.publish_by(shared, None), Outcome::Stored(_)));
    world.close_producer(shared);
    let next = world.open_producer(2, ProducerAccess::Shared, None);
    assert!(next.is_ok(), "{next:?}");
}

#[test]
fn fencing_closes_other_producers_and_discards_their_publishes() {
    for durability in DURABILITIES {
        let mut world = World::with(durability);
        let old = world.producer;
        let consumer = world.attach(0);
        assert!(matches!(world.publish_by(old, None), Outcome::Stored(_)));
        world.wait_for_topic(1);
        let asked = OpenProducer {
            slot: 2,
            access: ProducerAccess::ExclusiveWithFencing,
            ..OpenProducer::shared(world.topic, "p")
        };
        world.begin(asked.into());
        world.run_until_idle();
        let mut replies = std::mem::take(&mut world.replies).into_iter();
        let waited = replies.next();
        assert!(matches!(
            waited,
            Some(Err(RequestError::ProducerFenced { .. }))
        ));
        let new = producer(replies.next().expect("the new one's").expect("attached"));
        assert_eq!((&world.fenced[..], new.topic_epoch), (&[old][..], Some(0)));
        let refused = world.publish_by(old, None);
        assert_eq!(refused, Outcome::Refused(Refusal::Fenced));
        assert!(matches!(world.publish_by(new.id, None), Outcome::Stored(_)));
        world.flow(consumer, 10);
        assert_eq!(world.got.len(), 2);
        // Closing a fenced producer does not release the topic.
        world.close_producer(old);
        let busy = world.open_producer(3, ProducerAccess::Shared, None);
        assert!(matches!(busy, Err(RequestError::ProducerBusy { .. })));
        assert!(matches!(world.publish_by(new.id, None), Outcome::Stored(_)));
    }
}

#[test]
fn stale_epoch_is_rejected_even_after_restart() {
    let mut world = World::with(Durability::Synced);
    world.close_producer(world.producer);
    let first = world
        .open_producer(1, ProducerAccess::Exclusive, None)
        .unwrap();
    world.close_producer(first.id);
    let again = world
        .open_producer(1, ProducerAccess::Exclusive, first.topic_epoch)
        .unwrap();
    assert_eq!(again.topic_epoch, Some(0), "it had the topic last");
    let taken = world
        .open_producer(2, ProducerAccess::ExclusiveWithFencing, None)
        .unwrap();
    assert_eq!(taken.topic_epoch, Some(1));
    let mut world = World::reopen(world.disk, Durability::Synced);
    world.close_producer(world.producer);
    for access in [
        ProducerAccess::Exclusive,
        ProducerAccess::WaitForExclusive,
        ProducerAccess::ExclusiveWithFencing,
    ] {
        let late = world.open_producer(1, access, again.topic_epoch);
        assert!(matches!(late, Err(RequestError::ProducerFenced { .. })));
    }
    let back = world
        .open_producer(1, ProducerAccess::Exclusive, taken.topic_epoch)
        .unwrap();
    assert_eq!(back.topic_epoch, Some(1));
}

#[test]
fn an_epoch_that_a_restore_has_lost_still_fences_its_predecessors() {
    let mut world = World::with(Durability::Synced);
    world.close_producer(world.producer);
    let access = ProducerAccess::ExclusiveWithFencing;
    let holder = world.open_producer(1, access, Some(3)).unwrap();
    assert_eq!(holder.topic_epoch, Some(3));
    let mut world = World::reopen(world.disk, Durability::Synced);
    let late = world.open_producer(1, access, Some(2));
    assert!(matches!(late, Err(RequestError::ProducerFenced { .. })));
    let next = world.open_producer(1, access, None).unwrap();
    assert_eq!(next.topic_epoch, Some(4));
}

#[test]
fn failed_epoch_write_attaches_no_producer() {
    let mut world = World::with(Durability::Synced);
    world.close_producer(world.producer);
    world.disk.fails_meta = true;
    let failed = world.open_producer(1, ProducerAccess::Exclusive, None);
    assert!(matches!(failed, Err(RequestError::Metadata { .. })));
    let opened = world
        .open_producer(1, ProducerAccess::Shared, None)
        .unwrap();
    assert!(matches!(
        world.publish_by(opened.id, None),
        Outcome::Stored(_)
    ));
}

#[test]
fn termination_rejects_waiting_producers() {
    let mut world = World::new();
    world.wait_for_topic(1);
    let topic = world.topic;
    world.begin(Request::Topic(topic, TopicOp::Terminate));
    world.run_until_idle();
    let refused = |reply| matches!(reply, &Err(RequestError::Terminated { .. }));
    assert!(world.replies.iter().any(refused), "{:?}", world.replies);
}

#[test]
fn a_sequence_is_stored_once() {
    for durability in DURABILITIES {
        let mut world = World::with(durability);
        // Sequence ids are ignored while deduplication is off.
        for _ in 0..2 {
            assert!(matches!(world.publish_one(7), Outcome::Stored(_)));
        }
        world.policy(deduplicates());
        let consumer = world.attach(0);
        world.flow(consumer, 100);
        world.ack_all();
        world.got.clear();
        assert!(matches!(world.publish_one(5), Outcome::Stored(_)));
        assert_eq!(world.publish_one(5), Outcome::Duplicate);
        assert_eq!(world.publish_one(3), Outcome::Duplicate);
        let batch = Some(Numbered::new(6, 9));
        let of = world.producer;
        assert!(matches!(world.publish_by(of, batch), Outcome::Stored(_)));
        let overlaps = Some(Numbered::new(9, 12));
        let refused = Outcome::Refused(Refusal::PartlyDuplicate);
        assert_eq!(world.publish_by(of, overlaps), refused);
        assert!(matches!(world.publish_by(of, None), Outcome::Stored(_)));
        assert_eq!(world.got.len(), 3);
        // Sequence ids are tracked per producer name.
        let same = world
            .open_producer(1, ProducerAccess::Shared, None)
            .unwrap();
        assert_eq!(same.last_sequence, Some(9));
        assert_eq!(world.publish_by(same.id, one(9)), Outcome::Duplicate);
        let other = OpenProducer {
            slot: 2,
            ..OpenProducer::shared(world.topic, "q")
        };
        let other = world.ask(other.into()).map(producer).unwrap();
        assert_eq!(other.last_sequence, None);
        assert!(matches!(
            world.publish_by(other.id, one(0)),
            Outcome::Stored(_)
        ));
        world.policy(Policy::default());
        assert!(matches!(
            world.publish_by(same.id, one(9)),
            Outcome::Stored(_)
        ));
    }
}

#[test]
fn duplicate_is_receipted_once_the_original_is_durable() {
    let mut world = World::with(Durability::Synced);
    world.policy(deduplicates());
    world.disk.holds_syncs = true;
    for _ in 0..2 {
        world.publish_with(|entry| entry.numbered = one(1));
        world.run_until_idle();
    }
    assert!(world.receipts.is_empty(), "neither is durable");
    world.disk.let_go(true);
    world.run_until_idle();
    let outcomes: Vec<_> = world.receipts.iter().map(|it| it.outcome).collect();
    assert!(matches!(
        outcomes[..],
        [Outcome::Stored(_), Outcome::Duplicate]
    ));
}

#[test]
fn deduplication_survives_trimming_and_restart() {
    let mut world = World::with(Durability::Synced);
    world.policy(deduplicates());
    let consumer = world.attach(0);
    world.flow(consumer, 1_000);
    for sequence in 0..50 {
        assert!(matches!(world.publish_one(sequence), Outcome::Stored(_)));
    }
    world.ack_all();
    let mut disk = world.disk;
    for life in 1..4 {
        let mut world = World::reopen(disk, Durability::Synced);
        let opened = world
            .open_producer(1, ProducerAccess::Shared, None)
            .unwrap();
        assert_eq!(opened.last_sequence, Some(48 + life));
        assert_eq!(world.publish_one(48 + life), Outcome::Duplicate);
        assert!(matches!(world.publish_one(49 + life), Outcome::Stored(_)));
        disk = std::mem::take::<FakeDisk>(&mut world.disk);
    }
}

/// Sequence 0 is stored, the backlog quota has refused 1, and there is room again.
fn after_a_refusal() -> World {
    let mut world = World::new();
    world.attach(0);
    let mut limited = deduplicates();
    limited.backlog_quota.limit_size = 1;
    limited.backlog_quota.policy = BacklogPolicy::ProducerException;
    world.policy(limited);
    assert!(matches!(world.publish_one(0), Outcome::Stored(_)));
    assert_eq!(
        world.publish_one(1),
        Outcome::Refused(Refusal::BacklogQuota)
    );
    world.policy(deduplicates());
    world
}

#[test]
fn a_late_resend_of_a_producer_that_does_not_stop_is_stored_once() {
    let world = &mut after_a_refusal();
    for sequence in [2, 1] {
        assert!(matches!(world.publish_one(sequence), Outcome::Stored(_)));
        assert_eq!(world.publish_one(sequence), Outcome::Duplicate);
    }
}

impl World {
    fn with_name_limits(max_idle_names: u32) -> World {
        let mut world = World::with(Durability::Synced);
        let limits = DeduplicationLimits {
            max_idle_names,
            ..DeduplicationLimits::default()
        };
        world.policy(Policy {
            deduplication_limits: Some(limits),
            ..deduplicates()
        });
        world
    }

    /// Publishes under a name, and leaves its producer open.
    fn publish_as(&mut self, name: &str, sequence: u64) -> OpenedProducer {
        let open = OpenProducer {
            slot: 1,
            ..OpenProducer::shared(self.topic, name)
        };
        let opened = producer(self.ask(open.into()).unwrap());
        self.publish_by(opened.id, one(sequence));
        opened
    }
}

#[test]
fn a_name_is_forgotten_six_hours_after_its_producer_has_closed() {
    const MINUTE_NS: u64 = 60_000_000_000;
    let mut world = World::with_name_limits(0);
    world.publish_as("a", 7);
    for (idle_minutes, expected) in [(359, Some(7)), (359, Some(7)), (360, None)] {
        world.pass_ns(1_000 * MINUTE_NS);
        world.close_producer(world.producer);
        world.pass_ns(idle_minutes * MINUTE_NS);
        assert_eq!(world.publish_as("a", 7).last_sequence, expected);
    }
}

#[test]
fn a_producer_learns_that_its_name_is_forgotten_only_once_that_is_stored() {
    let mut world = World::with_name_limits(1);
    let a = world.publish_as("a", 7);
    world.close_producer(a.id);
    let b = world.publish_as("b", 7);
    let open = OpenProducer {
        slot: 1,
        ..OpenProducer::shared(world.topic, "a")
    };
    world.begin(Request::CloseProducer { producer: b.id });
    world.begin(open.into());
    let effects = Vec::from_iter(std::iter::from_fn(|| world.broker.poll_effect()));
    for effect in effects {
        match effect {
            Effect::Reply { reply, .. } => assert!(!matches!(reply, Ok(Reply::Producer(_)))),
            other => world.disk.carry_out(other),
        }
    }
    world.run_until_idle();
    assert_eq!(
        producer(world.replies.remove(0).unwrap()).last_sequence,
        None
    );
    let mut world = World::reopen(world.disk, Durability::Synced);
    assert_eq!(world.publish_as("a", 0).last_sequence, None);
}

#[test]
fn the_most_recent_names_are_remembered_across_crashes() {
    let mut random = pelton_storage::fake::Rng(1);
    let (mut world, mut recent) = (World::with_name_limits(3), Vec::<(u64, u64)>::new());
    for step in 0..600 {
        let (name, sequence) = (random.below(6), random.below(100));
        let known = recent.iter().position(|it| it.0 == name);
        let known = known.map(|at| recent.remove(at).1);
        let opened = world.publish_as(&name.to_string(), sequence);
        assert_eq!(opened.last_sequence, known, "step {step}");
        recent.insert(0, (name, sequence.max(known.unwrap_or(0))));
        recent.truncate(3);
        if Some(sequence) > known && random.below(10) == 0 {
            world = World::reopen(world.disk, Durability::Synced);
        } else {
            world.close_producer(opened.id);
        }
    }
}

#[test]
fn earlier_releases_refuse_a_topic_even_after_its_name_limits_are_removed() {
    let mut world = World::with_name_limits(1);
    for _ in 0..2 {
        world.policy(deduplicates());
        let mut records = world.disk.records().into_iter();
        let record = records.find_map(|(key, value)| TopicRecord::decode(&key, &value).ok());
        assert_eq!(
            record.unwrap().durability,
            "synced with deduplicationLimits"
        );
        world = World::reopen(world.disk, Durability::Synced);
    }
}

#[test]
fn a_log_without_its_end_keeps_no_sequence_that_it_may_have_erased() {
    let mut unlimited = World::with(Durability::Synced);
    unlimited.policy(deduplicates());
    for (mut world, expected) in [(unlimited, Some(7)), (World::with_name_limits(9), None)] {
        for name in ["a", "b"] {
            let opened = world.publish_as(name, 7);
            world.close_producer(opened.id);
        }
        world.disk.is_cut = true;
        for name in ["a", "b"] {
            world = World::reopen(world.disk, Durability::Synced);
            assert_eq!(world.publish_as(name, 0).last_sequence, expected);
        }
    }
}

#[test]
fn an_entry_that_no_dispatch_has_seen_keeps_its_memory_topic_from_a_handover() {
    let mut world = World::with(Durability::Memory);
    world.attach(0);
    world.run_until_idle();
    world.broker.take_loads(false);
    assert!(!world.broker.take_loads(false).1);
    world.publish(1, 1);
    assert!(world.broker.take_loads(true).1);
    world.run_until_idle();
    let next = world.publish_by(world.producer, None);
    assert!(matches!(next, Outcome::Stored(_)));
}

#[test]
fn memory_topics_that_are_found_idle_for_a_handover_store_nothing_more() {
    let refused = Outcome::Refused(Refusal::Closed);
    let is_stored = |it| matches!(it, Outcome::Stored(_));
    let mut world = World::with(Durability::Memory);
    let (consumer, first) = (world.attach(0), world.producer);
    world.flow(consumer, 10);
    // A backlog keeps the topic open, even if nothing has happened since the last sample.
    for _ in 0..2 {
        assert!(is_stored(world.publish_by(first, None)));
        assert!(world.broker.take_loads(true).1 && world.broker.take_loads(true).1);
    }
    world.ack_all();
    world.pass_ns(1_000_000_000);
    world.broker.take_loads(false);
    assert!(!world.broker.take_loads(true).1);
    assert_eq!(world.publish_by(first, None), refused);
    let later = world.open_producer(1, ProducerAccess::Shared, None);
    assert_eq!(world.publish_by(later.unwrap().id, None), refused);

    let mut world = World::with(Durability::Written);
    assert!(!world.broker.take_loads(true).1);
    assert!(is_stored(world.publish_by(world.producer, None)));
}
