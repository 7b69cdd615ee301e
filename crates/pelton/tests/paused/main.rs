//! A thread that is paused within a call holds up no other.
//!
//! Each test repeats one call, and pauses it at another place each time. Meanwhile [another thread](world)
//! sends, flushes, receives, acks and nacks, on the same handles and topic and on another topic of the shard.
//! By default the places are a sample of those after atomic operations and system calls. With
//! `PELTON_PAUSES=N`, which is meant for `--release`, they are one in N of all instructions, and
//! `PELTON_SIM_FIRST` chooses which.
#![cfg(target_arch = "x86_64")]
#![expect(
    clippy::disallowed_types,
    reason = "the threads of a test share a lock"
)]

#[path = "../../../../tests/snapshot.rs"]
mod snapshot;
#[path = "../../../../tests/spooling.rs"]
mod spooling;
#[path = "../../../../tests/volume.rs"]
mod volume;
mod world;

use std::collections::BTreeSet;
use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use pelton::Durability::{self, Memory, Synced, Written};
use pelton::consumers::Select;
use pelton::{InitialPosition, Message, SubscriptionKind};
use pelton_sys::pause::{Pause, Place, Tour, Unpaused};

use self::world::World;

#[global_allocator]
static ALLOCATOR: Unpaused = Unpaused;

/// The other thread needs milliseconds, so this ends only a pause that holds it up.
const PATIENCE: Duration = Duration::from_secs(60);

/// A timeout with which a receive prepares to sleep, and then gives up.
const MOMENT: Duration = Duration::from_micros(1);

/// Reaching a place takes a signal for each instruction before it, so the sample thins out towards the
/// end. It also has a last place: an unoptimized push to a lane is so slow under the trace that a
/// shard can pass over its slot every time.
const SAMPLE: [u64; 10] = [0, 1, 2, 4, 7, 11, 17, 26, 40, 61];

/// Runs the part of a round that is paused.
type Paused<'a> = &'a mut dyn FnMut(&mut dyn FnMut());

/// Repeats `round` on the handles that `open` returns, until its call has no further place to pause at.
fn check<H>(open: impl Fn(&World) -> H, round: impl Fn(&World, &mut H, Paused<'_>)) {
    let sample = SAMPLE.into_iter().step_by(volume::volume(3, 1));
    check_at([Memory, Synced], sample, open, round);
}

/// Like [`check`], at these `places` among those after atomic operations and system calls.
fn check_at<H>(
    durabilities: [Durability; 2],
    places: impl Iterator<Item = u64> + Clone,
    open: impl Fn(&World) -> H,
    round: impl Fn(&World, &mut H, Paused<'_>),
) {
    for durability in durabilities {
        let world = World::open(durability);
        let mut handles = open(&world);
        // The first call of a thread may open a queue, which takes locks as every open does.
        round(&world, &mut handles, &mut |call| call());
        let mut pause_at = |place: Place<'_>| {
            let (pause, mut place) = (Pause::default(), Some(place));
            let was_paused = thread::scope(|scope| {
                let other = scope.spawn(|| pause.during(|| world.work()));
                let _ends_the_wait_after_a_panic = Skip(&pause);
                round(&world, &mut handles, &mut |call| {
                    let held_up = pause.run(place.take().unwrap(), PATIENCE, call);
                    if let Err(place) = held_up {
                        panic!(
                            "{durability:?}: a pause at {place} holds up {}",
                            world.step()
                        );
                    }
                });
                other.join().unwrap().is_some()
            });
            if !was_paused {
                // The next call takes the same path only if it finds the same state.
                thread::scope(|scope| _ = scope.spawn(|| world.work()));
            }
            was_paused
        };
        if let Ok(stride) = std::env::var("PELTON_PAUSES") {
            let seed = std::env::var("PELTON_SIM_FIRST").map_or(0, |it| it.parse().unwrap());
            let mut tour = Tour::sample(stride.parse().unwrap(), seed);
            while !tour.is_over() {
                pause_at(Place::Next(&mut tour));
            }
            println!("{durability:?}: {tour}");
        } else {
            let pauses = (places.clone()).take_while(|&it| pause_at(Place::Synchronizing(it)));
            println!("{durability:?}: {} pauses", pauses.count());
        }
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

#[expect(
    clippy::manual_noop_waker,
    reason = "a real task has a reference count"
)]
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
            pause
                .run(Place::Synchronizing(skipped), PATIENCE, &mut || {
                    drop(lock.lock())
                })
                .unwrap();
            other.join().unwrap()
        })
    };
    assert_eq!([0, 1, 2].map(is_held_at), [Some(true), Some(false), None]);
}

#[test]
fn a_tour_pauses_in_each_pass_of_a_loop_and_on_each_path() {
    #[inline(never)]
    fn detour(state: &AtomicU64) {
        state.store(4, Relaxed);
        black_box(state).store(0, Relaxed);
    }

    let (mut seen, mut calls) = (BTreeSet::new(), 0);
    // Each of these tours has half of the places.
    for mut tour in [7, 8].map(|seed| Tour::sample(2.try_into().unwrap(), seed)) {
        while !tour.is_over() {
            let (pause, state) = (Pause::default(), AtomicU64::new(0));
            calls += 1;
            thread::scope(|scope| {
                let other = scope.spawn(|| pause.during(|| state.load(Relaxed)));
                let call = &mut || {
                    (1..black_box(4)).for_each(|it| black_box(&state).store(it, Relaxed));
                    if calls % 2 == 0 {
                        detour(&state);
                    }
                };
                pause.run(Place::Next(&mut tour), PATIENCE, call).unwrap();
                seen.extend(other.join().unwrap());
            });
        }
    }
    assert_eq!(seen, BTreeSet::from([0, 1, 2, 3, 4]));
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
fn sender_store_that_writes_to_a_spool() {
    let round = |world: &World, (): &mut (), paused: Paused<'_>| {
        let mut store = || _ = world.sender.store("job").unwrap();
        spooling::until_spooled(&world.engine, store);
        paused(&mut store);
    };
    check_at(
        [Written, Synced],
        (0..=SAMPLE[SAMPLE.len() - 1]).step_by(volume::volume(7, 1)),
        |_| (),
        round,
    );
}

#[test]
fn sender_send_and_await() {
    check_call(|world| poll_once(world.sender.send("job").unwrap()));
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
fn sender_async_flush() {
    check_call(|world| {
        world
            .sender
            .send(Message::from("job").id(&world.new_id()))
            .unwrap();
        poll_once(world.sender.flush_async());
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
                    .send_batch(["job", "job"].map(Message::from))
                    .unwrap();
                producer.flush().unwrap();
            });
        },
    );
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
            let job = pool.recv_message_timeout(MOMENT).unwrap();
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
fn pool_receives_from_a_backlog_on_partitions() {
    check(World::pools, |world, pools, paused| {
        world.backlog.fill(18);
        paused(&mut || (0..2).for_each(|_| world.backlog.run_one(&mut pools.backlog, MOMENT)));
    });
}

#[test]
fn pool_waits_on_partitions() {
    check(World::pools, |world, pools, paused| {
        world.backlog.fill(1);
        world.backlog.run_one(&mut pools.backlog, Duration::MAX);
        paused(&mut || world.backlog.run_one(&mut pools.backlog, MOMENT));
    });
}

#[test]
fn select_by_priority() {
    check(World::pools, |world, pools, paused| {
        world.urgent.store("job").unwrap();
        pools.by_priority[0].recv_message().unwrap().ack();
        paused(&mut || {
            let job = Select::biased().recv_message_timeout(&mut pools.by_priority, MOMENT);
            job.unwrap().into_iter().for_each(|it| it.1.ack());
        });
    });
}

#[test]
fn workers_run_a_job_with_a_follow_up() {
    let open = |world: &World| {
        let topic = world.engine.topic("parents").open().unwrap();
        let (workers, sender) = (topic.workers("s").open().unwrap(), world.sender.clone());
        let running = workers.run_async(std::future::pending::<()>(), move |job| {
            let sent = job.send_follow_up(&sender, "job");
            std::future::ready(sent.map(|receipt| job.ack_after(receipt)))
        });
        (topic.sender().open().unwrap(), Box::pin(running))
    };
    check(open, |world, (sender, running), paused| {
        sender.store("job").unwrap();
        // The shard answers after it has offered the job.
        world.engine.topics().unwrap();
        paused(&mut || poll_once(running.as_mut()));
    });
}

#[test]
fn request_and_reply() {
    let open = |world: &World| {
        let topic = world.engine.topic("requests").open().unwrap();
        (
            topic.subscribe("s").open().unwrap(),
            topic.producer().open().unwrap(),
        )
    };
    check(open, |_, (consumer, producer), paused| {
        paused(&mut || {
            let mut reply = producer.send_request("job", PATIENCE * 2).unwrap();
            let request = consumer.recv_message().unwrap();
            assert!(request.reply("done"));
            request.ack();
            reply.wait().unwrap();
        });
    });
}

#[test]
fn atomic_write() {
    let open = |world: &World| {
        let topic = world.engine.topic("output").open().unwrap();
        let writer = world.engine.atomic_writer().destination(&topic);
        (writer.open().unwrap(), topic)
    };
    check(open, |_, (writer, topic), paused| {
        paused(&mut || {
            let mut write = writer.write().unwrap();
            write.send(&*topic, "job").unwrap();
            write.commit().wait().unwrap();
        });
    });
}

#[test]
fn consumer_cumulative_ack() {
    check(
        |world| world.topic.subscribe("own").open().unwrap(),
        |world, consumer, paused| {
            // The other thread's jobs would fill the memory.
            while let Some(job) = consumer.try_recv().unwrap() {
                job.ack();
            }
            world.sender.store("job").unwrap();
            let job = consumer.recv().unwrap();
            paused(&mut || consumer.ack_cumulative(&job).unwrap());
        },
    );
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
