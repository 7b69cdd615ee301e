//! Blocks a thread of the embedding program.
//!
//! `std::thread::park` and the blocking calls of crossbeam's channels use `std::thread::current`. That
//! panics late in a thread's exit, where a program may still call Pelton from the destructor of a
//! `pthread_key_create` key. So a wait on a thread of the program uses a [`Flag`] instead.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::task::Wake;
use std::time::{Duration, Instant};

use rustix::thread::futex::{self, Flags};

const CLEAR: u32 = 0;
/// Clear, and a thread may be asleep. Only then does setting the flag take a system call.
const AWAITED: u32 = 1;
const SET: u32 = 2;

/// A boolean that threads can wait for. As a waker, it sets itself.
#[derive(Debug, Default)]
pub struct Flag(AtomicU32);

impl Flag {
    /// Sets the flag, and wakes every thread that waits for it.
    pub fn set(&self) {
        if self.0.swap(SET, Release) == AWAITED {
            let _ = futex::wake(&self.0, Flags::PRIVATE, i32::MAX.cast_unsigned());
        }
    }

    /// Clears the flag. No other thread may be waiting for it.
    pub fn clear(&self) {
        // A swap, so that the caller sees what came before a `set` that this undoes.
        self.0.swap(CLEAR, AcqRel);
    }

    /// Returns whether the flag is set.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Acquire) == SET
    }

    /// Blocks until the flag is set or `timeout` has passed. Returns whether it is set.
    pub fn wait(&self, timeout: Option<Duration>) -> bool {
        // A thread that has spun until its deadline gets here with no time left. It does not sleep, so the
        // next `set` must not pay for a wake-up.
        if timeout == Some(Duration::ZERO) {
            return self.is_set();
        }
        let deadline = timeout.and_then(|it| Instant::now().checked_add(it));
        while self.0.compare_exchange(CLEAR, AWAITED, Acquire, Acquire) != Err(SET) {
            let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
            if left == Some(Duration::ZERO) {
                return false;
            }
            let left = left.and_then(|it| it.try_into().ok());
            // A signal, the timeout and a change of the flag all lead to the next check.
            let _ = futex::wait(&self.0, Flags::PRIVATE, AWAITED, left.as_ref());
        }
        true
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.set();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set();
    }
}

/// Sets a flag when it is dropped.
#[derive(Debug)]
pub struct SetOnDrop(pub Arc<Flag>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakes_every_waiter_and_stays_set_until_it_is_cleared() {
        let flag = Flag::default();
        std::thread::scope(|scope| {
            for timeout in [None, Some(Duration::MAX), Some(Duration::from_secs(3_600))] {
                let flag = &flag;
                scope.spawn(move || assert!(flag.wait(timeout)));
            }
            assert!(!flag.wait(Some(Duration::from_millis(10))));
            flag.set();
        });
        assert!(flag.wait(Some(Duration::ZERO)));
        flag.clear();
        assert!(!flag.wait(Some(Duration::ZERO)));
        assert_eq!(flag.0.load(Acquire), CLEAR, "nobody has slept");
    }

    #[test]
    fn two_threads_that_take_turns_lose_no_wake_up() {
        let (ping, pong) = (Flag::default(), Flag::default());
        let play = |own: &Flag, other: &Flag| {
            for _ in 0..2_000 {
                assert!(own.wait(None));
                own.clear();
                other.set();
            }
        };
        ping.set();
        std::thread::scope(|scope| {
            scope.spawn(|| play(&ping, &pong));
            play(&pong, &ping);
        });
    }
}
