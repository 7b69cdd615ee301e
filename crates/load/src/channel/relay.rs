//! The baseline of the scenarios whose client is one thread: that thread sends to a second one over
//! a bounded channel, and receives the messages back over another.

use std::{hint::spin_loop, thread};

use crossbeam_channel::{Receiver, Sender, TryRecvError, TrySendError, bounded};
use pelton::threading::Clock;

use super::Result;
use super::checks::sequence;
use super::queue::beside;
use crate::driver::tuning::{BURST, CAPACITY};

/// Polls between yields, matching the channel's blocking receive.
const SPINS: u32 = 128;

/// Measures the messages per second for `for_ns`. Fails if one is lost or reordered.
pub(crate) fn per_s(message_bytes: usize, for_ns: u64) -> Result<f64> {
    // Pass small messages by value, as a channel user would.
    match message_bytes {
        ..=32 => relay([0_u8; 32], for_ns),
        33..=64 => relay([0_u8; 64], for_ns),
        65..=128 => relay([0_u8; 128], for_ns),
        129..=256 => relay([0_u8; 256], for_ns),
        257..=512 => relay([0_u8; 512], for_ns),
        513..=1_024 => relay([0_u8; 1_024], for_ns),
        1_025..=4_096 => relay([0_u8; 4_096], for_ns),
        more => relay(vec![0_u8; more], for_ns),
    }
}

fn relay<M: AsMut<[u8]> + Clone + Send>(message: M, for_ns: u64) -> Result<f64> {
    let (to_middle, from_client) = bounded::<M>(CAPACITY);
    let (to_client, from_middle) = bounded::<M>(CAPACITY);
    let middle = Box::new(move || {
        forward(&from_client, &to_client);
        Ok(())
    });
    // The client drops its ends when it returns, which ends the other thread.
    let (mut ends, mut per_s) = (Some((to_middle, from_middle)), 0.0);
    beside(vec![middle], &mut || {
        let (to, from) = ends.take().expect("it is called once");
        client(&message, &to, &from, for_ns).map(|it| per_s = it)
    })?;
    Ok(per_s)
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

fn client<M: AsMut<[u8]> + Clone>(
    message: &M,
    to_middle: &Sender<M>,
    from_middle: &Receiver<M>,
    for_ns: u64,
) -> Result<f64> {
    let clock = Clock::new();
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
            next.as_mut()[..8].copy_from_slice(&sent.to_le_bytes());
            if to_middle.try_send(next).is_err() {
                break;
            }
            sent += 1;
        }
        for mut back in from_middle.try_iter().take(BURST) {
            if sequence(back.as_mut()) != received {
                return Err(format!("message {received} is missing or out of order").into());
            }
            received += 1;
        }
        match sent + received > before {
            true => polls = 0,
            false => wait(&mut polls),
        }
    }
    Ok(received as f64 * 1e9 / (clock.now_ns() - start_ns) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipeline_supports_all_message_sizes() {
        for bytes in [24, 64, 65, 4_096, 10_000] {
            assert!(per_s(bytes, 2_000_000).unwrap() > 0.0, "{bytes}");
        }
    }
}
