//! Whoever waits for room in the log gets it in turn, beside a flood that outruns the disk.

use std::time::Duration;

use pelton::Durability::{Synced, Written};
use pelton::pipeline::AtomicWriter;
use pelton::{Driver, Durability, Engine, Producer, Topic};

const LARGE: usize = 4 << 20;

/// The ways in which an entry enters the log. Small sends use the shared tail.
#[derive(Clone, Copy, Debug)]
enum Way {
    Send(usize),
    Write(usize),
}

/// Tells whether an entry is stored.
type Receipt = Box<dyn Fn() -> bool>;

struct Tenant {
    way: Way,
    topic: Topic,
    producer: Producer,
    writer: Option<AtomicWriter>,
}

impl Tenant {
    fn open(topic: Topic, way: Way, engine: &Engine, driver: &mut Driver) -> Tenant {
        let writer =
            matches!(way, Way::Write(_)).then(|| engine.atomic_writer().destination(&topic));
        Tenant {
            way,
            producer: driver.run_until(topic.producer().begin()).unwrap(),
            writer: writer.map(|it| driver.run_until(it.begin()).unwrap()),
            topic,
        }
    }

    /// Returns the size of the entry and its receipt, unless the queue is full.
    fn try_send(&mut self) -> Option<(usize, Receipt)> {
        match self.way {
            Way::Send(bytes) => {
                let receipt = self.producer.try_send(vec![0; bytes]).ok()?;
                let is_stored = move || receipt.try_get().map(Result::unwrap).is_some();
                Some((bytes, Box::new(is_stored)))
            }
            Way::Write(bytes) => {
                let mut write = self.writer.as_mut()?.try_write().unwrap()?;
                write.send(&self.topic, vec![0; bytes]).unwrap();
                let receipt = write.commit();
                let is_stored = move || receipt.try_get().map(Result::unwrap).is_some();
                Some((bytes, Box::new(is_stored)))
            }
        }
    }
}

/// Fails if the flood sends far more than the log and the queues hold before the other entry is stored.
fn check(durability: Durability, flood: Way, other: Way) {
    const BYTES_MAX: usize = 32 << 20;
    // The entries that wait then need several commits, so room comes back in parts.
    let world = Engine::simulated(1).segment_bytes(16 << 20).prepare(true);
    let (engine, mut driver) = world.open().unwrap();
    let mut open = |name, way| {
        let topic = engine.topic(name).durability(durability).begin();
        Tenant::open(driver.run_until(topic).unwrap(), way, &engine, &mut driver)
    };
    // One atomic writer has too little in flight to fill the log.
    let count = if matches!(flood, Way::Write(_)) {
        16
    } else {
        1
    };
    let mut flooders = Vec::from_iter((0..count).map(|_| open("flood", flood)));
    let mut waiter = open("other", other);
    let mut step = || {
        let sent =
            (flooders.iter_mut()).flat_map(|it| std::iter::from_fn(|| it.try_send()).take(2_000));
        let bytes = sent.map(|it| it.0).sum::<usize>();
        driver.run_for(Duration::from_micros(10));
        bytes
    };
    let mut sent = 0;
    while sent < BYTES_MAX {
        sent += step();
    }
    let (_, is_stored) = waiter.try_send().unwrap();
    sent = 0;
    while !is_stored() {
        sent += step();
        assert!(sent < BYTES_MAX, "{other:?} starves behind {flood:?}");
    }
    println!("{durability:?}: {other:?} waits for {sent} bytes of {flood:?}");
}

#[test]
fn a_large_send_gets_its_turn_beside_sends() {
    check(Synced, Way::Send(100_000), Way::Send(LARGE));
    check(Written, Way::Send(100_000), Way::Send(LARGE));
}

#[test]
fn a_large_send_gets_its_turn_beside_a_shared_tail() {
    check(Synced, Way::Send(8_000), Way::Send(LARGE));
}

#[test]
fn sends_and_atomic_writes_take_turns() {
    check(Synced, Way::Write(250_000), Way::Send(LARGE));
    check(Synced, Way::Send(20_000), Way::Write(250_000));
    check(Synced, Way::Send(LARGE), Way::Write(250_000));
}
