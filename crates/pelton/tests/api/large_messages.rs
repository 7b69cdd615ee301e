//! A message that fits no shared tail stays in its sender's buffer, which then serves a later one.

use std::collections::BTreeSet;

use pelton::Durability::{self, Memory, NonPersistent, Synced, Written};
use pelton::simulation::Simulation;
use pelton::stats::MemoryStats;
use pelton::{Consumer, Driver, Engine, Message, Producer, ReceivedMessage};

const SIZES: [usize; 3] = [16 << 10, 100_003, 600_000];

struct Pipe {
    producer: Producer,
    consumer: Consumer,
    driver: Driver,
    engine: Engine,
    world: Simulation,
}

impl Pipe {
    fn new(durability: Durability) -> Pipe {
        Pipe::open(Engine::simulated(1), durability)
    }

    fn open(world: Simulation, durability: Durability) -> Pipe {
        let (engine, mut driver) = world.open_with_shards(1).unwrap();
        let topic = engine.topic("t").durability(durability).begin();
        let topic = driver.run_until(topic).unwrap();
        Pipe {
            consumer: driver.run_until(topic.subscribe("s").begin()).unwrap(),
            producer: driver.run_until(topic.producer().begin()).unwrap(),
            driver,
            engine,
            world,
        }
    }

    /// Stores a payload that is written in place, and returns its address.
    fn store(&mut self, bytes: usize, fill: u8) -> *const u8 {
        let mut claim = self.producer.claim(bytes).unwrap();
        claim.payload_mut().fill(fill);
        let address = claim.payload_mut().as_ptr();
        self.driver.run_until(claim.commit()).unwrap();
        address
    }

    fn receive(&mut self) -> ReceivedMessage {
        (self.driver.run_until(self.consumer.recv_message_async())).unwrap()
    }

    fn memory(&mut self) -> MemoryStats {
        self.driver.run_until(self.engine.begin_memory()).unwrap()[0]
    }
}

#[test]
fn a_consumer_reads_the_buffer_of_the_sender_and_a_stream_reuses_a_few() {
    for durability in [NonPersistent, Memory, Written, Synced] {
        for bytes in SIZES {
            let (mut pipe, mut addresses) = (Pipe::new(durability), BTreeSet::new());
            for fill in 0..8 {
                let address = pipe.store(bytes, fill);
                let message = pipe.receive();
                assert_eq!(message.payload().as_ptr(), address, "{durability:?}");
                assert!(message.payload() == vec![fill; bytes]);
                message.ack();
                addresses.insert(address);
            }
            assert!(addresses.len() <= 3, "{durability:?}: {addresses:?}");
        }
    }
}

#[test]
fn an_adopted_buffer_is_reported_once_until_its_last_holder_drops_it() {
    const BYTES: u64 = 600_000;
    for durability in [Memory, Synced] {
        let mut pipe = Pipe::new(durability);
        let before = pipe.memory();
        (0..4).for_each(|fill| _ = pipe.store(BYTES as usize, fill));
        // Returns the number of buffers that are in use, and of those that are free.
        let buffers = |pipe: &mut Pipe| {
            let now = pipe.memory();
            assert_eq!(now.producer_queues + now.producer_slots, 0);
            let used = now.backlog + now.tail + now.deliveries - before.backlog;
            // A copy would take a buffer of 1 MiB.
            [used, now.free.saturating_sub(before.free)].map(|it| it / BYTES)
        };
        assert_eq!(buffers(&mut pipe), [4, 0], "{durability:?}");
        let held = pipe.receive();
        (0..3).for_each(|_| pipe.receive().ack());
        assert_eq!(buffers(&mut pipe), [4, 0], "{durability:?}");
        assert!(held.payload().iter().all(|&it| it == 0));
        held.ack();
        // An empty receive lets go of the last buffer.
        assert!(pipe.consumer.try_recv().unwrap().is_none());
        while pipe.driver.run_once().items > 0 {}
        assert_eq!(buffers(&mut pipe), [0, 4], "{durability:?}");
    }
}

#[test]
fn large_messages_of_every_form_are_aligned_in_order_and_survive_a_power_cut() {
    let source = Vec::from_iter((0..40_000_u32).map(|it| (it % 251) as u8));
    let payloads = Vec::from_iter((0..24).map(|it| match it % 4 {
        3 => &source[it..2 * it],
        _ => &source[it..20_000 + 701 * it],
    }));
    let mut pipe = Pipe::new(Synced);
    for (index, &payload) in payloads.iter().enumerate() {
        let message = Message::new(payload).key(&source[..index]);
        let receipt = match index % 3 {
            0 => pipe.producer.send(message),
            1 => pipe.producer.send(message.properties(&[("a", "bc")])),
            _ => pipe.producer.send_batch([message]),
        };
        drop(receipt.unwrap());
    }
    pipe.driver.run_until(pipe.producer.flush_async()).unwrap();
    // Copies would fill buffers that are twice as large.
    let bytes: usize = payloads.iter().map(|it| it.len()).sum();
    assert!(pipe.memory().tail < bytes as u64 / 4 * 5);
    let check = |pipe: &mut Pipe| {
        let messages = Vec::from_iter(payloads.iter().map(|_| pipe.receive()));
        let received = || messages.iter().map(ReceivedMessage::payload);
        assert!(received().eq(payloads.iter().copied()));
        assert!(received().all(|it| it.as_ptr().addr() % 8 == 0));
        messages
    };
    let _unacked = check(&mut pipe);
    pipe.world.cut_power(pipe.driver);
    check(&mut Pipe::open(pipe.world, Synced));
}

#[test]
fn a_claim_that_is_truncated_to_a_small_part_does_not_keep_its_buffer() {
    let mut pipe = Pipe::new(Memory);
    let mut claim = pipe.producer.claim(1 << 20).unwrap();
    claim.truncate(20_000);
    pipe.driver.run_until(claim.commit()).unwrap();
    assert!(pipe.memory().backlog < 100_000);
    assert_eq!(pipe.receive().payload().len(), 20_000);
}
