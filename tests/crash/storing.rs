//! The workload of threads that call `store`, and so write to spools.

use std::thread;
use std::time::Duration;

use pelton::Engine;

use crate::child::{TOPIC, number, payload, subscribe};
use crate::first_message::FirstMessage;
use crate::spooling::until_spooled;

/// A thread sends the numbers that have one remainder by this.
pub(crate) const THREADS: u64 = 3;

/// Runs until the process is killed. It prints `s N` once a thread has written to a spool.
pub(crate) fn run(engine: &Engine, first: u64) {
    let mut consumer = subscribe(engine);
    let topic = engine.topic(TOPIC).open().expect("the topic opens");
    let sender = &topic.sender().open().expect("the sender attaches");
    thread::scope(|scope| {
        for index in 0..THREADS {
            let mut next = first + index;
            let mut store = move || {
                sender.store(payload(next)).expect("it becomes durable");
                println!("r {next}");
                next += THREADS;
                // A crowd would leave all `Synced` entries to the shard.
                thread::park_timeout(Duration::from_millis(3 * index));
            };
            scope.spawn(move || {
                if index == 0 {
                    until_spooled(engine, &mut store);
                    println!("s {first}");
                }
                loop {
                    store();
                }
            });
        }
        let mut acked = Vec::new();
        loop {
            let delivery = consumer.recv().expect("the consumer is open");
            let number = number(delivery.payload()).expect("an intact payload");
            // At times all messages are acked, so that a fold skips them.
            if number.is_multiple_of(5) && number % 2_000 < 1_000 {
                delivery.keep();
                continue;
            }
            println!("i {number}");
            delivery.ack();
            acked.push(number);
            if acked.len() == 300 {
                consumer.flush_acks().expect("the acks become durable");
                acked.drain(..).for_each(|it| println!("a {it}"));
            }
        }
    });
}
