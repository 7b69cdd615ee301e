//! The throughput baseline: two bounded crossbeam channels, with the same hops, threads, burst size
//! and message size as the engine benchmark.

use std::{hint::spin_loop, thread};

use crossbeam_channel::{Receiver, Sender, TryRecvError, TrySendError, bounded};
use pelton::Clock;

use crate::driver::tuning::BURST;
use crate::driver::tuning::CAPACITY;
use crate::workload::payload::{HEADER_BYTES, Header};

/// Polls between yields, matching the channel's blocking receive.
const SPINS: u32 = 128;

/// Measures messages per second to a second thread and back, for `for_ns`.
///
/// # Panics
/// If a message is lost or reordered, or the thread cannot be spawned.
#[must_use]
pub(crate) fn pipeline_per_s(clock: &Clock, message_bytes: usize, for_ns: u64) -> f64 {
    // Pass small messages by value, as a channel user would.
    match message_bytes {
        ..=32 => pipeline(clock, [0_u8; 32], for_ns),
        33..=64 => pipeline(clock, [0_u8; 64], for_ns),
        65..=128 => pipeline(clock, [0_u8; 128], for_ns),
        129..=256 => pipeline(clock, [0_u8; 256], for_ns),
        257..=512 => pipeline(clock, [0_u8; 512], for_ns),
        513..=1_024 => pipeline(clock, [0_u8; 1_024], for_ns),
        1_025..=4_096 => pipeline(clock, [0_u8; 4_096], for_ns),
        more => pipeline(clock, vec![0_u8; more], for_ns),
    }
}

fn pipeline<M>(clock: &Clock, message: M, for_ns: u64) -> f64
where
    M: AsMut<[u8]> + AsRef<[u8]> + Clone + Send,
{
    let (to_middle, from_client) = bounded::<M>(CAPACITY);
    let (to_client, from_middle) = bounded::<M>(CAPACITY);
    thread::scope(|scope| {
        thread::Builder::new()
            .name("pelton-load-mid".into())
            .spawn_scoped(scope, move || forward(&from_client, &to_client))
            .expect("failed to spawn the baseline thread");
        client(clock, message, to_middle, &from_middle, for_ns)
    })
}

/// Forwards messages in place of the shard thread, spinning when idle.
fn forward<M>(from_client: &Receiver<M>, to_client: &Sender<M>) {
    let mut polls = 0;
    loop {
        match from_client.try_recv() {
            Ok(message) => {
                polls = 0;
                let mut waiting = message;
                while let Err(TrySendError::Full(back)) = to_client.try_send(waiting) {
                    waiting = back;
                    wait(&mut polls);
                }
            }
            Err(TryRecvError::Empty) => wait(&mut polls),
            Err(TryRecvError::Disconnected) => return,
        }
    }
}

/// Spins and periodically yields, so that the two threads progress when CPUs are contended.
fn wait(polls: &mut u32) {
    *polls += 1;
    if polls.is_multiple_of(SPINS) {
        thread::yield_now();
    } else {
        spin_loop();
    }
}

fn client<M>(
    clock: &Clock,
    message: M,
    to_middle: Sender<M>,
    from_middle: &Receiver<M>,
    for_ns: u64,
) -> f64
where
    M: AsMut<[u8]> + AsRef<[u8]> + Clone,
{
    let start_ns = clock.now_ns();
    let mut sent = 0_u64;
    let mut received = 0_u64;
    let mut polls = 0;
    loop {
        let before = sent + received;
        let now_ns = clock.now_ns();
        let over = sent > 0 && now_ns - start_ns >= for_ns;
        if over && received == sent {
            break;
        }
        for _ in 0..if over { 0 } else { BURST } {
            let mut next = message.clone();
            let header = Header {
                producer: 0,
                key: 0,
                sequence: sent,
                intended_ns: now_ns,
            };
            header.write(&mut next.as_mut()[..HEADER_BYTES]);
            if to_middle.try_send(next).is_err() {
                break;
            }
            sent += 1;
        }
        for _ in 0..BURST {
            let Ok(back) = from_middle.try_recv() else {
                break;
            };
            let header = Header::read(back.as_ref()).expect("every message has a header");
            assert_eq!(header.sequence, received, "a channel keeps the order");
            received += 1;
        }
        match sent + received > before {
            true => polls = 0,
            false => wait(&mut polls),
        }
    }
    let seconds = (clock.now_ns() - start_ns) as f64 / 1e9;
    drop(to_middle);
    received as f64 / seconds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipeline_supports_all_message_sizes() {
        let clock = Clock::new();
        for bytes in [24, 64, 65, 4_096, 10_000] {
            assert!(pipeline_per_s(&clock, bytes, 2_000_000) > 0.0, "{bytes}");
        }
    }
}
