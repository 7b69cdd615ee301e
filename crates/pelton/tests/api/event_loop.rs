//! Driven engines in the program's own event loop.

use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use pelton::storage::Disk;
use pelton::threading::Work;
use pelton::{
    Consumer, Delivery, Driver, Durability, Engine, Message, Pending, Producer, Topic, Verdict,
};

use crate::common::{LONG, small};
use crate::first_message::FirstMessage;

/// An edge-triggered loop that runs a single turn for each event, so a lost one fails the test.
struct Loop {
    driver: Driver,
    poll: Poll,
    turns: u32,
}

fn poll_of(driver: &Driver) -> Poll {
    let poll = Poll::new().unwrap();
    let source = &mut SourceFd(&driver.as_raw_fd());
    (poll
        .registry()
        .register(source, Token(0), Interest::READABLE))
    .unwrap();
    poll
}

fn has_event(poll: &mut Poll, timeout: Duration) -> bool {
    let mut events = Events::with_capacity(1);
    loop {
        match poll.poll(&mut events, Some(timeout)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => break result.map(|()| !events.is_empty()).unwrap(),
        }
    }
}

impl Loop {
    fn new(driver: Driver) -> Loop {
        let (poll, turns) = (poll_of(&driver), 0);
        Loop {
            driver,
            poll,
            turns,
        }
    }

    fn until<T>(&mut self, mut found: impl FnMut() -> Option<T>) -> T {
        loop {
            assert!(has_event(&mut self.poll, LONG), "a wake-up was lost");
            self.driver.run_once();
            self.turns += 1;
            if let Some(value) = found() {
                return value;
            }
        }
    }

    fn wait<T, E: std::fmt::Debug>(&mut self, mut pending: Pending<Result<T, E>>) -> T {
        self.until(|| pending.try_take()).unwrap()
    }

    fn recv(&mut self, consumer: &mut Consumer) -> Delivery {
        let queued = consumer.try_recv().unwrap();
        queued.unwrap_or_else(|| self.until(|| consumer.try_recv().unwrap()))
    }

    fn open(&mut self, engine: &Engine, durability: Durability) -> (Topic, Producer, Consumer) {
        let topic = engine.topic(format!("{durability:?}"));
        let topic = self.wait(topic.durability(durability).begin());
        let consumer = self.wait(topic.subscribe("s").begin());
        let producer = self.wait(topic.producer().begin());
        (topic, producer, consumer)
    }

    /// What a level-triggered poller would report: a new registration finds the current state.
    fn is_readable(&self) -> bool {
        has_event(&mut poll_of(&self.driver), Duration::ZERO)
    }

    /// Runs turns while a level-triggered poller would, which must not be forever.
    fn run_until_quiet(&mut self) {
        let is_quiet = (0..10_000).any(|_| {
            self.driver.run_once();
            !self.is_readable()
        });
        assert!(is_quiet, "the descriptor stays readable");
    }
}

/// Calls `test` for each kind of disk, and each durability.
fn on_every_disk(test: impl Fn(&Engine, &mut Loop, Durability)) {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let engines = [
        small(dirs[0].path()).disk(Disk::Auto).open_driven(),
        small(dirs[1].path()).disk(Disk::Pread).open_driven(),
        Engine::simulated(1).open(),
        Engine::simulated(2).open_with_shards(3),
    ];
    for (engine, driver) in engines.map(Result::unwrap) {
        let mut events = Loop::new(driver);
        for durability in [Durability::Synced, Durability::Written, Durability::Memory] {
            test(&engine, &mut events, durability);
        }
    }
}

#[test]
fn commits_requests_and_timers_raise_events() {
    on_every_disk(|engine, events, durability| {
        let (_topic, mut producer, mut consumer) = events.open(engine, durability);
        // Enough for new segments, and for commits on both the ring and the commit thread.
        for round in 0..40u8 {
            let receipt = producer.send([round; 4_000]).unwrap();
            events.until(|| receipt.try_get()).unwrap();
            let delivery = events.recv(&mut consumer);
            assert_eq!(delivery.payload()[0], round);
            delivery.ack();
        }
        events.wait(consumer.begin_flush_acks());

        let (delay, before) = (Duration::from_millis(200), events.turns);
        let message = Message::from("later").deliver_after(delay);
        producer.send_message(message).unwrap();
        assert_eq!(events.recv(&mut consumer).payload(), b"later");
        let turns = events.turns - before;
        assert!(turns < 200, "{turns} turns while waiting for a timer");
    });
}

#[test]
fn work_that_one_turn_leaves_raises_another_event() {
    on_every_disk(|engine, events, durability| {
        let (_topic, mut producer, mut consumer) = events.open(engine, durability);
        (0..1_000).for_each(|_| drop(producer.send("x").unwrap()));
        (0..1_000).for_each(|_| events.recv(&mut consumer).ack());
        events.wait(consumer.begin_flush_acks());
    });
}

#[test]
fn each_send_of_another_thread_raises_an_event() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let (handled, was_handled) = std::sync::mpsc::channel();
    let handler = topic.subscribe("h").begin_handler(move |_| {
        handled.send(()).unwrap();
        Verdict::Ack
    });
    let _guard = driver.run_until(handler).unwrap();
    // The shared tail is open and leased before the descriptor is taken.
    for _ in 0..3 {
        driver.run_until(producer.send("x").unwrap()).unwrap();
        driver.run_until(consumer.recv_async()).unwrap().ack();
        was_handled.recv().unwrap();
    }
    let mut events = Loop::new(driver);
    events.until(|| Some(()));
    let sender = std::thread::spawn(move || {
        for number in 0..2_000u32 {
            producer.send(number.to_le_bytes()).unwrap();
            was_handled.recv().unwrap();
        }
    });
    for number in 0..2_000u32 {
        let delivery = events.recv(&mut consumer);
        assert_eq!(delivery.payload(), number.to_le_bytes());
        delivery.ack();
    }
    sender.join().unwrap();
}

#[test]
fn the_descriptor_is_readable_only_while_there_is_work() {
    let (engine, driver) = Engine::in_memory().open_driven().unwrap();
    let mut events = Loop::new(driver);
    let (_topic, mut producer, mut consumer) = events.open(&engine, Durability::Memory);
    for _ in 0..10 {
        events.run_until_quiet();
        producer.send("x").unwrap();
        assert!(events.is_readable());
        events.run_until_quiet();
        consumer.try_recv().unwrap().unwrap().ack();
        assert!(events.is_readable());
    }
    // These take wake-ups that the loop would otherwise get.
    events.run_until_quiet();
    events.driver.park(Duration::ZERO);
    assert!(events.is_readable());
    events.run_until_quiet();
    events.driver.run_for(Duration::from_millis(1));
    assert!(events.is_readable());

    events.run_until_quiet();
    engine.shutdown(LONG);
    events.until(|| engine.is_closed().then_some(()));
    events.run_until_quiet();
}

fn run_until_idle(driver: &mut Driver) -> Work {
    let mut turns = std::iter::repeat_with(|| driver.run_once());
    turns.find(|it| it.items == 0 && !it.more).unwrap()
}

#[test]
fn an_idle_turn_has_a_near_deadline_while_the_disk_is_busy() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let engines = [
        small(dirs[0].path()).disk(Disk::Auto).open_driven(),
        small(dirs[1].path()).disk(Disk::Pread).open_driven(),
        Engine::simulated(1).open(),
    ];
    for (engine, mut driver) in engines.map(Result::unwrap) {
        let clock = engine.clock();
        let mut run_until = |is_done: &mut dyn FnMut() -> bool| loop {
            let work = run_until_idle(&mut driver);
            if is_done() {
                break;
            }
            let left_ns = (work.next_deadline_ns.unwrap()).saturating_sub(clock.now_ns());
            assert!(left_ns < 2_000_000, "the next turn is in {left_ns} ns");
            driver.park(Duration::from_nanos(left_ns));
        };
        let (mut opening, mut topic) = (engine.topic("t").begin(), None);
        run_until(&mut || opening.try_take().map(|it| topic = it.ok()).is_some());
        let (mut opening, mut producer) = (topic.unwrap().producer().begin(), None);
        run_until(&mut || opening.try_take().map(|it| producer = it.ok()).is_some());
        for _ in 0..20 {
            let receipt = producer.as_mut().unwrap().send("x").unwrap();
            run_until(&mut || receipt.try_get().is_some());
        }
    }
}
