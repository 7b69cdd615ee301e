//! A thread that is paused within a call holds up no other.
//!
//! Each test repeats one call, and pauses it at a later place each time. Meanwhile [another thread](world)
//! sends, flushes, receives, acks and nacks, on the same handles and topic and on another topic of the shard.
//! By default the places are a sample of those after atomic operations and system calls. With
//! `PELTON_PAUSES=all` they are all instructions, which needs `--release` to end in minutes.
#![cfg(target_arch = "x86_64")]
#![expect(
    clippy::disallowed_types,
    reason = "the threads of a test share a lock"
)]

mod world;

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::{InitialPosition, Message, SubscriptionKind};
use pelton_sys::pause::{Pause, Places, Unpaused};

use self::world::World;

#[global_allocator]
static ALLOCATOR: Unpaused = Unpaused;

/// The other thread needs milliseconds, so this ends only a pause that holds it up.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs the part of a round that is paused.
type Paused<'a> = &'a mut dyn FnMut(&mut dyn FnMut());

/// Repeats `round` on the handles that `open` returns, until its call has no further place to pause at.
fn check<H>(open: impl Fn(&World) -> H, round: impl Fn(&World, &mut H, Paused<'_>)) {
    let is_full = std::env::var("PELTON_PAUSES").is_ok_and(|it| it == "all");
    let places = if is_full {
        Places::All
    } else {
        Places::Synchronizing
    };
    for durability in [Memory, Synced] {
        let world = World::open(durability);
        let mut handles = open(&world);
        // The first call of a thread may open a queue, which takes locks as every open does.
        round(&world, &mut handles, &mut |call| call());
        let (mut skipped, mut pauses, mut misses) = (0, 0, 0);
        // The length of a call varies, so one that ends early is not the last.
        while misses < 3 {
            let pause = Pause::default();
            let was_paused = thread::scope(|scope| {
                let other = scope.spawn(|| pause.during(|| world.work()));
                let _ends_the_wait_after_a_panic = Skip(&pause);
                round(&world, &mut handles, &mut |call| {
                    let is_in_time = pause.run((places, skipped), PATIENCE, call);
                    let step = world.step();
                    assert!(
                        is_in_time,
                        "{durability:?}: a pause at {skipped} holds up {step}"
                    );
                });
                other.join().unwrap().is_some()
            });
            (pauses, misses) = if was_paused {
                (pauses + 1, 0)
            } else {
                (pauses, misses + 1)
            };
            skipped += u64::from(was_paused)
                * if is_full {
                    1
                } else {
                    1 + skipped.saturating_sub(20) / 2
                };
        }
        println!("{durability:?}: {pauses} pauses, up to place {skipped}");
        world.close();
    }
}

struct Skip<'a>(&'a Pause);

impl Drop for Skip<'_> {
    fn drop(&mut self) {
        self.0.skip();
    }
}

/// Like [`check`], for a call on the world's own handles.
fn check_call(call: impl Fn(&World)) {
    let round = |world: &World, (): &mut (), paused: Paused<'_>| {
        world.reach_fast_path();
        paused(&mut || call(world));
    };
    check(|_| (), round);
}

struct Task;

impl Wake for Task {
    fn wake(self: Arc<Self>) {}
}

/// Polls a future once, and drops it.
fn poll_once(future: impl Future) {
    let waker = Waker::from(Arc::new(Task));
    drop(pin!(future).poll(&mut Context::from_waker(&waker)));
}

#[test]
fn the_test_finds_a_lock_that_a_paused_thread_holds() {
    let lock = std::sync::Mutex::new(());
    let is_held_at = |skipped| {
        let pause = Pause::default();
        thread::scope(|scope| {
            let other = scope.spawn(|| pause.during(|| lock.try_lock().is_err()));
            pause.run((Places::Synchronizing, skipped), PATIENCE, &mut || {
                drop(lock.lock())
            });
            other.join().unwrap()
        })
    };
    assert_eq!([0, 1, 2].map(is_held_at), [Some(true), Some(false), None]);
}

#[test]
fn sender_send() {
    check_call(|world| _ = world.sender.send("job").unwrap());
}

#[test]
fn sender_send_with_an_id() {
    check_call(|world| {
        _ = world
            .sender
            .send(Message::from("job").id(&world.new_id()))
            .unwrap()
    });
}

#[test]
fn sender_send_of_a_large_message() {
    let payload = vec![b'j'; 100_000];
    check_call(|world| _ = world.sender.send(&payload).unwrap());
}

#[test]
fn sender_store() {
    check_call(|world| _ = world.sender.store("job").unwrap());
}

#[test]
fn sender_flush() {
    check_call(|world| {
        world
            .sender
            .send(Message::from("job").id(&world.new_id()))
            .unwrap();
        world.sender.flush().unwrap();
    });
}

#[test]
fn sender_async_send_that_waits_for_room() {
    check(
        |world| {
            let (topic, sender) = world.open_full_topic();
            (topic, sender)
        },
        |_, (_, sender), paused| {
            let mut earlier = pin!(sender.send_async("job"));
            assert!(
                earlier
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
            paused(&mut || poll_once(sender.send_async("job")));
        },
    );
}

#[test]
fn producer_batch_and_flush() {
    check(
        |world| world.topic.producer().open().unwrap(),
        |_, producer, paused| {
            paused(&mut || {
                producer
                    .send_batch(&["job", "job"].map(Message::from))
                    .unwrap();
                producer.flush().unwrap();
            });
        },
    );
}

#[test]
fn shared_producer_clone_send_and_drop() {
    check_call(|world| _ = world.shared.clone().send("job").unwrap());
}

#[test]
fn pool_receive_and_ack() {
    check(World::pool, |world, pool, paused| {
        world.sender.store("job").unwrap();
        paused(&mut || {
            pool.try_recv_message()
                .unwrap()
                .into_iter()
                .for_each(|it| it.ack())
        });
    });
}

#[test]
fn pool_wait() {
    check(World::pool, |_, pool, paused| {
        while let Some(job) = pool.try_recv_message().unwrap() {
            job.ack();
        }
        paused(&mut || {
            let job = pool.recv_message_timeout(Duration::from_micros(1)).unwrap();
            job.into_iter().for_each(|it| it.ack());
        });
    });
}

#[test]
fn pool_async_wait() {
    check(World::pool, |_, pool, paused| {
        paused(&mut || poll_once(async { pool.recv_message_async().await.unwrap().ack() }));
    });
}

#[test]
fn pool_nack() {
    check(World::pool, |world, pool, paused| {
        world.sender.store("job").unwrap();
        let mut job = Some(pool.recv_message().unwrap());
        paused(&mut || job.take().unwrap().nack_after(Duration::ZERO));
    });
}

#[test]
fn pool_flush_acks() {
    check(World::pool, |_, pool, paused| {
        paused(&mut || pool.flush_acks().unwrap())
    });
}

#[test]
fn consumer_receive_ack_and_nack() {
    for kind in [SubscriptionKind::Exclusive, SubscriptionKind::Shared] {
        check(
            |world| world.topic.subscribe("own").kind(kind).open().unwrap(),
            |world, consumer, paused| {
                while let Some(job) = consumer.try_recv_message().unwrap() {
                    job.ack();
                }
                world.sender.send("job").unwrap();
                world.sender.store("job").unwrap();
                paused(&mut || {
                    consumer.recv_message().unwrap().ack();
                    consumer.recv_message().unwrap().nack_after(Duration::ZERO);
                });
            },
        );
    }
}

#[test]
fn reader_read() {
    check(
        |world| world.topic.reader(InitialPosition::Latest).open().unwrap(),
        |world, reader, paused| {
            while reader.try_read().unwrap().is_some() {}
            world.sender.store("job").unwrap();
            paused(&mut || _ = reader.read().unwrap());
        },
    );
}
