//! An in-memory broker with one topic, one producer and one Shared subscription.

use std::collections::VecDeque;

use pelton_broker::{
    Broker, ConsumerId, Effect, Event, Handled, Now, OpenProducer, Options, Policy, ProducerId,
    Publish, Reply, Request, RequestId, Settlement, ShardOp, Subscribe, TopicId, TopicOp,
    flow::{DispatchRate, Granter},
    storage::{Durability, Log, Options as LogOptions, Position},
    update,
};

/// A broker and its unacked deliveries.
#[derive(Debug)]
pub(crate) struct World {
    broker: Broker,
    now: Now,
    topic: TopicId,
    producer: ProducerId,
    /// Kept alive because dropping a granter stops its consumer's permits.
    granters: Vec<Granter>,
    body: [u8; 64],
    next_sequence: u64,
    held: VecDeque<(ConsumerId, Position)>,
}

impl World {
    /// Creates a broker whose consumers never run out of permits.
    pub(crate) fn new(consumers: u32) -> World {
        let log = Log::in_memory(LogOptions::default());
        let mut world = World {
            broker: Broker::new(log, Options::default()),
            now: Now {
                mono_ns: 1,
                wall_ms: 1,
            },
            topic: TopicId(0),
            producer: ProducerId { slot: 0, serial: 0 },
            granters: Vec::new(),
            body: [7; 64],
            next_sequence: 0,
            held: VecDeque::with_capacity(1_024),
        };
        let (name, durability) = ("topic".to_owned(), Durability::Memory);
        let Reply::Topic(topic) = world.ask(Request::open_topic(name, durability)) else {
            panic!("expected a topic")
        };
        world.topic = topic;
        let open = OpenProducer::shared(topic, "producer").into();
        let Reply::Producer(opened) = world.ask(open) else {
            panic!("expected a producer")
        };
        world.producer = opened.id;
        for slot in 0..consumers {
            let (mut granter, account) = Granter::pair();
            let _ = granter.grant(u32::MAX);
            world.granters.push(granter);
            let reply = world.ask(Request::from(Subscribe {
                consumer: format!("consumer {slot}"),
                slot,
                ..Subscribe::shared(topic, "subscription", account)
            }));
            assert!(matches!(reply, Reply::Consumer(_)), "{reply:?}");
        }
        world
    }

    /// Like `new`, with fully grown buffers and no backlog.
    pub(crate) fn warm(consumers: u32) -> World {
        World::limited(consumers, [DispatchRate::default(); 3])
    }

    /// Like `warm`, with engine, topic and subscription rate limits.
    pub(crate) fn limited(consumers: u32, [engine, of_topic, of_each]: [DispatchRate; 3]) -> World {
        let mut world = World::new(consumers);
        world.ask(Request::Shard(ShardOp::SetDispatchRate(engine)));
        let policy = Box::new(update!(Policy {
            dispatch_rate: of_topic,
            subscription_dispatch_rate: of_each,
            ..Policy::default()
        }));
        let topic = world.topic;
        world.ask(Request::Topic(topic, TopicOp::SetPolicy(policy)));
        for _ in 0..50 {
            world.publish(100);
            assert_eq!(world.tick(), 100);
            world.ack_all();
            assert_eq!(world.tick(), 0);
        }
        world
    }

    /// Returns the number of entries published.
    pub(crate) fn published(&self) -> u64 {
        self.next_sequence
    }

    /// Publishes single 64-byte messages for the next tick to dispatch.
    pub(crate) fn publish(&mut self, entries: u64) {
        for _ in 0..entries {
            let entry = Publish {
                body: &self.body,
                messages: 1,
                key_hash: 0,
                sequence: self.next_sequence,
                arrived_ns: self.now.mono_ns,
                ..Publish::default()
            };
            let event = Event::Publish {
                producer: self.producer,
                // Prevent constant folding, as if the entry came from a ring.
                entry: std::hint::black_box(&entry),
            };
            assert_eq!(self.broker.handle(event, self.now), Handled::Taken);
            self.next_sequence += 1;
        }
    }

    /// Commits, dispatches and trims. Returns the number of entries delivered.
    pub(crate) fn tick(&mut self) -> usize {
        let before = self.held.len();
        self.now.mono_ns += 1_000;
        self.send(Event::Tick);
        while let Some(effect) = self.broker.poll_effect() {
            if let Effect::HandOver { consumer, run } = effect {
                let slots = run.first_slot..run.first_slot + run.count;
                let positions = slots.map(|slot| (consumer, run.block.meta(slot).position));
                self.held.extend(positions);
            }
        }
        self.held.len() - before
    }

    /// Acks all delivered entries in order.
    pub(crate) fn ack_all(&mut self) {
        while let Some((consumer, position)) = self.held.pop_front() {
            let event = Event::Settle {
                consumer,
                // Prevent constant folding, as if the ack came from the lane.
                how: &std::hint::black_box(Settlement::Ack(position)),
            };
            assert_eq!(self.broker.handle(event, self.now), Handled::Taken);
        }
    }

    /// Returns `true` if the unacked deliveries are exactly the entries from `first` on.
    pub(crate) fn holds_all_from(&self, first: u64) -> bool {
        let mut entries: Vec<u64> = self
            .held
            .iter()
            .map(|(_, position)| position.entry)
            .collect();
        entries.sort_unstable();
        entries.into_iter().eq(first..self.next_sequence)
    }

    fn send(&mut self, event: Event<'_>) {
        assert_eq!(self.broker.handle(event, self.now), Handled::Taken);
    }

    fn ask(&mut self, request: Request) -> Reply {
        self.send(Event::Request {
            id: RequestId(1),
            request,
        });
        while let Some(effect) = self.broker.poll_effect() {
            if let Effect::Reply { reply, .. } = effect {
                return reply.expect("the request is valid");
            }
        }
        panic!("in-memory requests complete immediately")
    }
}
