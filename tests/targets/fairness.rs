//! How long a receive loop over a backlog delays another task's timer, on one tokio thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pelton::Engine;

const BACKLOG: usize = 100_000;
const WORK: Duration = Duration::from_micros(20);
const TIMER: Duration = Duration::from_millis(1);

pub(crate) fn pelton(_: &str) -> Option<f64> {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    (0..BACKLOG).for_each(|_| drop(producer.send([7; 64]).unwrap()));
    producer.flush().unwrap();
    Some(longest_delay_ms(async move {
        for _ in 0..BACKLOG {
            let delivery = consumer.recv_async().await.unwrap();
            work();
            delivery.ack();
        }
    }))
}

/// The same loop on tokio's own channel, for comparison.
pub(crate) fn tokio_mpsc(_: &str) -> Option<f64> {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(BACKLOG);
    (0..BACKLOG).for_each(|_| sender.try_send([7_u8; 64]).unwrap());
    Some(longest_delay_ms(async move {
        for _ in 0..BACKLOG {
            receiver.recv().await.unwrap();
            work();
        }
    }))
}

fn work() {
    let start = Instant::now();
    while start.elapsed() < WORK {
        std::hint::spin_loop();
    }
}

/// Runs `receive` beside a task that sleeps again and again, and returns the most that it overslept.
fn longest_delay_ms(receive: impl Future<Output = ()> + Send + 'static) -> f64 {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().build().unwrap().block_on(async {
        let is_done = Arc::new(AtomicBool::new(false));
        let may_stop = Arc::clone(&is_done);
        // Spawned first, so that its timer is set when the loop starts.
        let timer = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            while !may_stop.load(Ordering::Relaxed) {
                let start = Instant::now();
                tokio::time::sleep(TIMER).await;
                longest = longest.max(start.elapsed().saturating_sub(TIMER));
            }
            longest
        });
        tokio::spawn(receive).await.unwrap();
        is_done.store(true, Ordering::Relaxed);
        timer.await.unwrap().as_secs_f64() * 1e3
    })
}
