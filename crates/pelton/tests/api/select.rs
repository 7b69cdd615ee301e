//! Waiting on several consumers.

use std::borrow::{Borrow, BorrowMut};
use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::consumers::Select;
use pelton::error::ErrorKind;
use pelton::{Consumer, Durability, Engine, RecvError, Sender};

use crate::common::{LONG, memory, some_turns, subscribed};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

#[test]
fn consumers_with_a_backlog_take_turns_also_within_a_batch() {
    let engine = memory();
    let mut consumers = ["a", "empty", "b"].map(|name| {
        let (topic, consumer) = subscribed(&engine, name, "s");
        if name != "empty" {
            let mut producer = topic.producer().open().unwrap();
            producer.send_batch([name; 3]).unwrap().wait().unwrap();
        }
        consumer
    });
    some_turns(&engine);
    let mut select = Select::new();
    for (expected, payload) in [(0, b"a"), (2, b"b")].repeat(3) {
        let (index, message) = select.recv_message(&mut consumers).unwrap();
        assert_eq!((index, message.payload()), (expected, &payload[..]));
        message.ack();
    }
    let timeout = Duration::from_millis(5);
    let nothing = select.recv_message_timeout(&mut consumers, timeout);
    assert!(nothing.unwrap().is_none());
}

#[test]
fn a_parked_wait_is_woken_by_any_engine() {
    let dir = tempfile::tempdir().unwrap();
    let parking = Engine::in_memory().waiting(pelton::threading::Idle::Park);
    let engines = [parking, crate::common::small(dir.path())].map(|it| it.open().unwrap());
    let [(first, mut a), (second, mut b)] = engines.each_ref().map(|it| subscribed(it, "t", "s"));
    let mut producers = [first, second].map(|it| it.producer().open().unwrap());
    let (ask, asked) = std::sync::mpsc::channel::<usize>();
    let sender = std::thread::spawn(move || {
        for index in asked {
            producers[index].send([index as u8]).unwrap();
        }
    });
    let mut select = Select::new();
    for expected in [0, 1, 1, 0, 0].repeat(20) {
        ask.send(expected).unwrap();
        let found = select.recv_timeout(&mut [&mut a, &mut b], LONG);
        let (index, delivery) = found.unwrap().unwrap();
        assert_eq!((index, delivery.payload()), (expected, &[index as u8][..]));
        delivery.ack();
    }
    drop(ask);
    sender.join().unwrap();
}

#[test]
fn errors_name_their_consumer_and_leave_the_others_usable() {
    let (engine, mut select) = (memory(), Select::new());
    let none: &mut [Consumer] = &mut [];
    assert!(
        select
            .recv(none)
            .failed_with(ErrorKind::Invalid, "the list is empty")
    );

    let (topic, mut open) = subscribed(&engine, "open", "s");
    let (ending, mut ended) = subscribed(&engine, "ended", "s");
    ending.terminate().unwrap();
    let error = select.recv(&mut [&mut open, &mut ended]).unwrap_err();
    assert_eq!(
        (error.consumer_index(), error.kind()),
        (Some(1), ErrorKind::EndOfTopic)
    );
    assert!(matches!(
        error.downcast_ref(),
        Some(RecvError::EndOfTopic { .. })
    ));

    let (driven, mut driver) = Engine::in_memory().open_driven().unwrap();
    let own = driver.run_until(driven.topic("t").begin()).unwrap();
    let mut own = driver.run_until(own.subscribe("s").begin()).unwrap();
    let error = select.recv(&mut [&mut open, &mut own]).unwrap_err();
    assert_eq!(
        (error.consumer_index(), error.kind()),
        (Some(1), ErrorKind::WouldBlock)
    );
    assert!(matches!(
        error.downcast_ref(),
        Some(RecvError::WouldBlock { .. })
    ));

    topic.producer().open().unwrap().send("x").unwrap();
    assert_eq!(select.recv(&mut [open]).unwrap().1.payload(), b"x");
}

#[test]
fn a_biased_select_drains_a_backlog_beyond_the_window_first() {
    let dir = tempfile::tempdir().unwrap();
    for engine in [
        crate::common::memory(),
        crate::common::small(dir.path()).open().unwrap(),
    ] {
        for (window, is_async) in [(1, false), (1_000, false), (7, true)] {
            let mut consumers = ["high", "middle", "low"].map(|name| {
                let topic = engine.topic(format!("{name}{window}")).open().unwrap();
                let consumer = topic.subscribe("s").window(window).open().unwrap();
                let mut producer = topic.producer().open().unwrap();
                (0..2_500).for_each(|_| _ = producer.send("job").unwrap());
                producer.close().unwrap();
                consumer
            });
            let mut select = Select::biased();
            for n in 0..7_500 {
                let (index, job) = match is_async {
                    true => crate::common::block_on(select.recv_message_async(&mut consumers)),
                    false => select.recv_message(&mut consumers),
                }
                .unwrap();
                assert_eq!(index, n / 2_500);
                job.ack();
            }
        }
    }
}

/// Returns 100 topics of a simulated engine, as their senders and consumers.
fn long_list(f: &mut Fixture) -> (Vec<Sender>, Vec<Consumer>) {
    let open = |index| {
        let (topic, sender) = f.destination(&format!("t{index}"), Durability::Memory);
        (
            sender,
            f.driver.run_until(topic.subscribe("s").begin()).unwrap(),
        )
    };
    (0..100).map(open).unzip()
}

fn send_to(f: &mut Fixture, senders: &[Sender], indices: &[usize]) {
    for &index in indices {
        f.driver
            .run_until(senders[index].store_async([index as u8]))
            .unwrap();
    }
    f.run_briefly();
}

fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// A consumer that counts how often a `Select` turns to it.
struct Counted(Consumer, Rc<Cell<usize>>);

impl Borrow<Consumer> for Counted {
    fn borrow(&self) -> &Consumer {
        &self.0
    }
}

impl BorrowMut<Consumer> for Counted {
    fn borrow_mut(&mut self) -> &mut Consumer {
        self.1.set(self.1.get() + 1);
        &mut self.0
    }
}

#[test]
fn the_ready_consumers_of_a_long_list_take_turns_and_idle_ones_are_skipped() {
    let mut f = Fixture::new(Durability::Memory);
    let ((senders, consumers), looks) = (long_list(&mut f), Rc::new(Cell::new(0)));
    let all = consumers
        .into_iter()
        .map(|it| Counted(it, Rc::clone(&looks)));
    let mut messages = Select::new().messages(all);
    let mut receive = |expected: usize| {
        let (index, message) = messages.next().unwrap().unwrap();
        assert_eq!(
            (index, message.payload()),
            (expected, &[expected as u8][..])
        );
        message.ack();
    };
    // No call has to wait, so the idle consumers go to sleep one by one.
    for _ in 0..1_000 {
        send_to(&mut f, &senders, &[50]);
        receive(50);
    }
    looks.set(0);
    send_to(&mut f, &senders, &[3, 3, 40, 70, 70, 99]);
    [70, 99, 3, 40, 70, 3].into_iter().for_each(receive);
    assert!(looks.get() < 50, "{looks:?}");
}

#[test]
fn a_long_list_may_change_and_be_used_between_calls() {
    let mut f = Fixture::new(Durability::Memory);
    let (senders, mut all) = long_list(&mut f);
    let mut select = Select::new();
    let changes: [fn(&mut Vec<Consumer>); 5] = [
        |_| {},
        |all| all.swap(60, 90),
        |all| drop(all.remove(20)),
        |all| all.iter_mut().for_each(|it| _ = poll_once(it.recv_async())),
        |all| _ = poll_once(Select::new().recv_async(all)),
    ];
    for change in changes {
        assert!(poll_once(select.recv_message_async(&mut all)).is_pending());
        change(&mut all);
        send_to(&mut f, &senders, &[60]);
        let Poll::Ready(Ok((index, message))) = poll_once(select.recv_message_async(&mut all))
        else {
            panic!("the message was not found");
        };
        assert_eq!(all[index].topic(), "t60");
        message.ack();
    }
}
