//! Requests and policies on packed entries whose index pages are not in memory.

use pelton_storage::{Durability, Position};

use super::disk::FakeDisk;
use super::retention::{keeps, limits};
use super::world::World;
use crate::{
    Acks, BacklogPolicy, ConsumerId, EntryFormat, Event, InitialPosition, LastPosition,
    OpenProducer, Options, Policy, Publish, Reply, Request, RequestError, SeekKind, SeekTo,
    Settlement, SkipTo, SubscriptionKind, SubscriptionOp, TopicOp, Why,
};

/// Enough for several pages.
const ENTRIES: u64 = 3_000;
/// The publish time of entry 0. Each later one follows by a millisecond.
const START_MS: u64 = 1_000;
const SECOND_NS: u64 = 1_000_000_000;

/// The messages in an entry, which differ so that an estimate would show.
fn messages(entry: u64) -> u64 {
    1 + entry * entry % 7
}

fn messages_from(entry: u64) -> u64 {
    (entry..ENTRIES).map(messages).sum()
}

/// Returns a world in which subscription "s" has all entries as its backlog. A body is its number.
fn published(edit: impl Fn(u64, &mut Publish<'_>)) -> (World, ConsumerId) {
    let mut disk = FakeDisk::default();
    disk.packs_early = true;
    let mut world = World::reopen(disk, Durability::Synced);
    world.config.capped = true;
    let consumer = world.attach(0);
    for entry in 0..ENTRIES {
        world.at_ms(START_MS + entry);
        world.publish_with(|publish| {
            publish.messages = messages(entry) as u32;
            edit(entry, publish);
        });
    }
    world.run_until_idle();
    (world, consumer)
}

fn packed(edit: impl Fn(u64, &mut Publish<'_>)) -> World {
    published(edit).0.pack().restart(Options::default())
}

impl World {
    /// Writes to another topic until all entries are packed. A reader passes those of that topic.
    pub(super) fn pack(mut self) -> World {
        let (name, durability) = ("u".to_owned(), Durability::Synced);
        let Ok(Reply::Topic(topic)) = self.ask(Request::open_topic(name, durability)) else {
            panic!("no topic")
        };
        let shared = OpenProducer::shared(topic, "p");
        let Ok(Reply::Producer(opened)) = self.ask(OpenProducer { slot: 1, ..shared }.into())
        else {
            panic!("no producer")
        };
        let entry = &Publish {
            body: &[0; 200_000],
            messages: 1,
            ..Publish::default()
        };
        let own = std::mem::replace(&mut self.topic, topic);
        for slot in 100..104 {
            let producer = opened.id;
            self.send(Event::Publish { producer, entry });
            self.run_until_idle();
            self.pass_all(slot);
            self.pass_ns(SECOND_NS / 2);
        }
        self.topic = own;
        assert!(self.broker.log().stats().packs > 0);
        self
    }

    pub(super) fn restart(self, options: Options) -> World {
        let mut world = World::reopen_with(self.disk, Durability::Synced, options);
        world.config.capped = true;
        world.at_ms(self.now.wall_ms + 1);
        world
    }

    fn seek_to(&mut self, to: impl Into<SeekTo>) -> Result<Reply, RequestError> {
        let (topic, subscription, to) = (self.topic, "s".to_owned(), to.into());
        self.ask(Request::Subscription(
            topic,
            subscription,
            SubscriptionOp::Seek(to, SeekKind::Plain),
        ))
    }

    /// Rewinds subscription "s" to a time, and returns whether that has failed with a gap.
    fn has_gap_since(&mut self, ms: u64) -> bool {
        let rewind = SubscriptionOp::Seek(InitialPosition::Since(ms).into(), SeekKind::Rewind);
        match self.ask(Request::Subscription(self.topic, "s".to_owned(), rewind)) {
            Ok(_) => false,
            Err(RequestError::Gap { .. }) => true,
            Err(error) => panic!("{error}"),
        }
    }

    /// Returns the numbers of all entries that a new consumer of a subscription receives.
    fn drain(&mut self, subscription: &str) -> Vec<u64> {
        let consumer = self.subscribe(subscription, 5, |_| {}).unwrap();
        self.flow(consumer, 1 << 20);
        self.pass_ns(SECOND_NS / 100);
        Vec::from_iter(self.take_entries().into_iter().map(|(_, entry)| entry))
    }

    fn backlog(&mut self) -> (u64, u64) {
        let stats = self.stats();
        (stats.backlog_entries, stats.backlog_messages)
    }
}

fn at(entry: u64) -> Position {
    Position { ledger: 1, entry }
}

fn ack_request(topic: crate::TopicId, acks: Acks) -> Request {
    Request::Subscription(topic, "s".to_owned(), SubscriptionOp::Ack(acks))
}

#[test]
fn a_restart_reads_no_page_until_a_consumer_needs_it() {
    let mut world = packed(|_, _| {});
    world.pass_ns(5 * SECOND_NS);
    assert_eq!(world.backlog(), (ENTRIES, messages_from(0)));
    assert_eq!(world.broker.log().stats().index_pages_read, 0);
    assert_eq!(world.drain("s"), Vec::from_iter(0..ENTRIES));
}

#[test]
fn a_page_that_cannot_be_read_is_explained_and_retried() {
    let mut world = packed(|_, _| {});
    world.disk.fails_reads = true;
    let refused = world.seek_to(InitialPosition::At(at(1_500)));
    assert!(
        matches!(refused, Err(RequestError::ReadFailed { .. })),
        "{refused:?}"
    );
    assert!(world.drain("s").is_empty());
    assert!(
        world
            .why()
            .iter()
            .any(|(_, why)| matches!(why, Why::ReadFailed { .. }))
    );
    world.disk.fails_reads = false;
    assert_eq!(world.pass_ns(SECOND_NS) as u64, ENTRIES);
}

#[test]
fn seeks_are_exact() {
    let within = SeekTo::Message {
        position: at(2_503),
        index: 1,
    };
    let cases = [
        (InitialPosition::At(at(1_500)).into(), 1_500, 0),
        (InitialPosition::Since(START_MS + 2_222).into(), 2_222, 0),
        (within, 2_503, 1),
    ];
    for (to, first, passed) in cases {
        let mut world = packed(|_, _| {});
        world.seek_to(to).unwrap();
        assert_eq!(
            world.backlog(),
            (ENTRIES - first, messages_from(first) - passed)
        );
        assert_eq!(world.drain("s"), Vec::from_iter(first..ENTRIES));
    }
}

#[test]
fn a_seek_by_the_producers_time_reads_only_the_extent_that_has_it() {
    let format = EntryFormat {
        publish_time: Some(|body| body.try_into().ok().map(u64::from_le_bytes)),
        ..EntryFormat::default()
    };
    let options = Options {
        format,
        ..Options::default()
    };
    let mut world = packed(|_, _| {}).restart(options);
    world.seek_to(InitialPosition::Since(2_900)).unwrap();
    assert_eq!(world.backlog(), (100, messages_from(2_900)));
    assert!(world.broker.log().stats().entries_read <= 1_024);
}

#[test]
fn skips_count_their_messages_exactly() {
    let all = messages_from(0);
    let cases = [
        (SkipTo::Through(at(1_499)), 1_500),
        (
            SkipTo::PublishedAt {
                unix_ms: START_MS + 2_500,
            },
            2_500,
        ),
        (SkipTo::End, ENTRIES),
    ];
    for (to, first) in cases {
        let mut world = packed(|_, _| {});
        assert_eq!(world.skip(to), (all - messages_from(first), false));
        assert_eq!(world.backlog(), (ENTRIES - first, messages_from(first)));
    }
    let (mut world, mut left) = (packed(|_, _| {}), all - messages_from(2_700));
    while left > 0 {
        left -= world.skip(SkipTo::Messages(left)).0;
    }
    assert_eq!(world.drain("s"), Vec::from_iter(2_700..ENTRIES));
}

#[test]
fn a_publish_time_is_exact() {
    let mut world = packed(|_, _| {});
    for entry in [1_499, ENTRIES - 1, ENTRIES] {
        let op = TopicOp::PublishTime(InitialPosition::At(at(entry)).into());
        let reply = world.ask(Request::Topic(world.topic, op));
        let expected = (entry < ENTRIES).then_some(START_MS + entry);
        assert!(
            matches!(reply, Ok(Reply::Time(ms)) if ms == expected),
            "{reply:?}"
        );
    }
}

#[test]
fn the_last_position_has_the_size_of_its_batch() {
    let mut world = packed(|_, _| {});
    let (topic, subscription) = (world.topic, "s".to_owned());
    let reply = world.ask(Request::Subscription(
        topic,
        subscription,
        SubscriptionOp::LastPosition,
    ));
    let Ok(Reply::LastPosition(LastPosition {
        last_deliverable, ..
    })) = reply
    else {
        panic!("{reply:?}")
    };
    assert_eq!(
        last_deliverable,
        Some((at(ENTRIES - 1), messages(ENTRIES - 1) as u32))
    );
}

#[test]
fn acks_of_unread_entries_apply_and_the_backlog_becomes_exact_again() {
    let mut world = packed(|_, _| {});
    let consumer = world.attach(0);
    world.disk.holds_reads = true;
    (2_100..2_110).for_each(|entry| world.ack(consumer, at(entry)));
    world.disk.let_go(true);
    world.run_until_idle();
    assert_eq!(
        world.backlog().1,
        messages_from(0) - (2_100..2_110).map(messages).sum::<u64>()
    );
    let acks = Acks {
        consumer,
        cumulative: false,
        entries: vec![(at(2_503), [0b110].into())],
    };
    world.ask(ack_request(world.topic, acks)).unwrap();
    assert_eq!(world.flow(consumer, 1 << 20) as u64, ENTRIES - 10);
    assert_eq!(world.parts, [(at(2_503), vec![0b110])]);
    world.ack_all();
    assert_eq!(world.backlog(), (0, 0));
    world.publish(1, 3);
    assert_eq!(world.backlog(), (1, 3));
}

#[test]
fn a_trim_that_a_missing_page_held_back_does_not_follow_a_seek() {
    let mut world = packed(|_, _| {});
    let consumer = world.try_attach(0, SubscriptionKind::Exclusive).unwrap();
    world.disk.fails_reads = true;
    let (position, still) = (at(1_499), &[][..]);
    world.send_from(consumer, Settlement::ack_through(position, still.to_vec()));
    world.close(consumer);
    let first = ENTRIES - world.stored();
    assert!(first < 1_500);
    world.disk.fails_reads = false;
    world.pass_ns(SECOND_NS);
    world.seek_earliest();
    world.publish(1, 1);
    world.run_until_idle();
    assert_eq!(world.stored(), ENTRIES - first + 1);
}

#[test]
fn an_unreadable_segment_does_not_stop_the_collection_of_later_ones() {
    // With a deadline each entry has a full header, so that they take more than one segment.
    let (mut world, _) = published(|_, publish| publish.deadline_ms = 1 << 40);
    world.disk.bad_bytes = Some(77_u64.to_le_bytes());
    let mut world = world.pack();
    assert_eq!(world.broker.log().stats().collections_failed, 1);
    let failing_until_ns = |world: &World| world.broker.log().stats().failing_until_ns;
    assert_eq!(failing_until_ns(&world), 0, "it has failed only once");
    world.pass_ns(61 * SECOND_NS);
    let until_ns = failing_until_ns(&world);
    assert!(
        until_ns > 2 * 60 * SECOND_NS,
        "it counts until its next retry"
    );
    world.disk.bad_bytes = None;
    world.pass_ns(61 * SECOND_NS);
    assert_eq!(failing_until_ns(&world), until_ns);
    assert!(world.broker.log().stats().segments_in_use <= 2);
    assert_eq!(world.drain("s"), Vec::from_iter(0..ENTRIES));
}

#[test]
fn age_and_size_limits_stop_at_the_right_entry() {
    let ttl = Policy {
        message_ttl_seconds: 10,
        ..Policy::default()
    };
    let lag = Policy {
        max_delivery_lag_millis: 10_000,
        ..Policy::default()
    };
    let eviction = BacklogPolicy::ConsumerBacklogEviction;
    for policy in [
        ttl,
        lag,
        limits(-1, 10, eviction),
        limits(8 * 500, -1, eviction),
    ] {
        let mut world = packed(|_, _| {});
        world.at_ms(START_MS + 2_499 + 10_000);
        world.policy(policy.clone());
        // The sweep waits a millisecond for each pack's pages, in which one more entry grows too old.
        world.pass_ns(3 * SECOND_NS / 1_000);
        let (entries, backlog) = world.backlog();
        assert!((497..=500).contains(&entries), "{entries}: {policy:?}");
        assert_eq!(backlog, messages_from(ENTRIES - entries));
    }
}

#[test]
fn deadlines_of_packed_entries_pass_without_a_consumer() {
    let mut world =
        packed(|entry, publish| publish.deadline_ms = u64::from(entry % 2 == 1) * 60_000);
    world.pass_until_ms(59_999);
    assert_eq!(world.broker.log().stats().index_pages_read, 0);
    world.pass_until_ms(62_000);
    assert_eq!(world.backlog().0, ENTRIES / 2);
    assert_eq!(world.drain("s"), Vec::from_iter((0..ENTRIES).step_by(2)));
}

#[test]
fn packed_entries_keep_their_delivery_time() {
    let mut world =
        packed(|entry, publish| publish.deliver_at_ms = u64::from(entry == 2_000) * 60_000);
    assert_eq!(world.drain("s").len() as u64, ENTRIES - 1);
    assert_eq!(world.pass_until_ms(59_999), 0);
    assert_eq!(world.pass_until_ms(60_000), 1);
}

/// Acks all entries but every thousandth.
fn mostly_acked(policy: Policy) -> World {
    let (mut world, consumer) = published(|_, _| {});
    world.policy(policy);
    world.flow(consumer, 1 << 20);
    world.got.retain(|got| got.1.entry % 1_000 != 0);
    world.ack_all();
    world.got.clear();
    world.pack()
}

#[test]
fn acked_entries_behind_an_unacked_one_are_removed() {
    let mut world = mostly_acked(Policy::default());
    // The last entry of the ledger stays too.
    assert_eq!(world.stored(), 4);
    assert_eq!(world.drain("new"), [0, 1_000, 2_000, 2_999]);
    let mut world = world.restart(Options::default());
    assert_eq!(
        world.backlog(),
        (3, messages(0) + messages(1_000) + messages(2_000))
    );
    let consumer = world.attach(0);
    let acks = Acks {
        consumer,
        cumulative: false,
        entries: Vec::from([5, 1_500, 2_999].map(|entry| (at(entry), [].into()))),
    };
    world
        .ask(ack_request(world.topic, acks))
        .expect("a repeated ack is no error");
    world.seek_to(InitialPosition::At(at(500))).unwrap();
    assert_eq!(world.drain("s"), [1_000, 2_000, 2_999]);
}

#[test]
fn a_start_by_time_within_a_hole_is_a_gap_before_and_after_its_trim() {
    let by_producer = EntryFormat {
        publish_time: Some(|body| Some(START_MS + u64::from_le_bytes(body.try_into().ok()?))),
        ..EntryFormat::default()
    };
    for format in [None, Some(EntryFormat::default()), Some(by_producer)] {
        // Three full extents are too old for the retention, and one later entry is not.
        let (mut world, consumer) = published(|_, _| {});
        world.policy(keeps(1, -1));
        (ENTRIES..3 * 1_024).for_each(|_| world.publish_with(|_| {}));
        world.at_ms(600_000);
        world.publish_with(|_| {});
        world.run_until_idle();
        world.flow(consumer, 1 << 20);
        world.got.retain(|got| got.1.entry != 0);
        world.ack_all();
        world = world.pack();
        if let Some(format) = format {
            world = world.restart(Options {
                format,
                ..Options::default()
            });
        }
        for stored in [2, 1] {
            assert_eq!(world.stored(), stored);
            assert!(world.has_gap_since(START_MS + 5));
            // A restart forgets the time of the last removed entry.
            if format.is_none() {
                assert!(world.has_gap_since(START_MS + ENTRIES - 1));
                assert!(!world.has_gap_since(START_MS + ENTRIES));
            }
            world.skip(SkipTo::End);
            world.pass_ns(SECOND_NS);
        }
    }
}

#[test]
fn a_start_by_time_after_a_hole_is_no_gap_if_a_later_entry_shares_its_extent() {
    let (mut world, consumer) = published(|_, _| {});
    world.at_ms(600_000);
    world.publish_with(|_| {});
    world.run_until_idle();
    world.flow(consumer, 1 << 20);
    world.got.retain(|got| ![0, ENTRIES].contains(&got.1.entry));
    world.ack_all();
    let mut world = world.pack();
    assert_eq!(world.stored(), 2);
    assert!(world.has_gap_since(START_MS + ENTRIES - 1));
    for ms in [START_MS + ENTRIES, 600_000] {
        assert!(!world.has_gap_since(ms), "{ms}");
    }
}

#[test]
fn a_cumulative_ack_removes_packed_entries_only_if_its_ledger_is_known() {
    let mut world = mostly_acked(Policy::default()).restart(Options::default());
    let consumer = world.try_attach(0, SubscriptionKind::Exclusive).unwrap();
    let unknown = Position {
        ledger: 99,
        entry: 0,
    };
    for (position, left) in [(unknown, 3), (at(1_500), 1)] {
        let acks = Acks {
            consumer,
            cumulative: true,
            entries: vec![(position, [].into())],
        };
        world.ask(ack_request(world.topic, acks)).unwrap();
        assert_eq!(world.backlog().0, left);
    }
}

#[test]
fn one_read_spans_many_holes() {
    let (mut world, consumer) = published(|_, _| {});
    world.flow(consumer, 1 << 20);
    world.got.retain(|got| got.1.entry % 2 == 1);
    world.ack_all();
    world.got.clear();
    let mut world = world.pack().restart(Options::default());
    assert_eq!(world.drain("s"), Vec::from_iter((0..ENTRIES).step_by(2)));
    let stats = world.broker.log().stats();
    // The last entry of the ledger is acked, but no hole.
    assert_eq!(stats.entries_read, ENTRIES / 2 + 1);
    assert!(stats.reads < ENTRIES / 100, "{} reads", stats.reads);
}

#[test]
fn retention_keeps_acked_entries_until_they_are_too_old() {
    let mut world = mostly_acked(keeps(1, -1)).restart(Options::default());
    assert_eq!(world.stored(), ENTRIES);
    world.skip(SkipTo::End);
    world.pass_until_ms(START_MS + 60_000 + 2_500);
    assert_eq!(world.stored(), 500);
    world.pass_ns(SECOND_NS);
    assert_eq!((world.stored(), world.broker.log().stats().packs), (0, 0));
}
