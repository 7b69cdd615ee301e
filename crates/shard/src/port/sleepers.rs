//! Lets a task that polls many handles skip the idle ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Wake, Waker};

use super::UserWaker;

/// Polling this many handles is cheaper than tracking them, so the first ones never sleep.
const ALWAYS_AWAKE: usize = 8;

/// While the task is not about to wait, this many handles stay awake.
const AWAKE_WHILE_BUSY: usize = 32;

/// Of the others, one then goes to sleep after this many looks that found nothing. Waking it costs its
/// sender as much as several sends, which a stream over all handles must seldom pay.
const EMPTY_LOOKS_PER_SLEEP: u32 = 128;

/// The handles of a task, by index, that have not woken it since it found them idle.
#[derive(Debug, Default)]
pub struct Sleepers {
    /// A bit for each handle that sleeps. Only the task sets bits.
    words: Vec<Arc<AtomicU64>>,
    wakers: Vec<Waker>,
    task: Arc<UserWaker>,
    empty_looks: u32,
}

impl Sleepers {
    /// Registers the task for the handles that sleep. Must precede each pass after which it may wait.
    #[inline]
    pub fn register(&self, task: &Waker) {
        if !self.words.is_empty() {
            self.task.register(task);
        }
    }

    /// Returns the first index from `from` on that does not sleep.
    #[inline]
    #[must_use]
    pub fn next_awake(&self, mut from: usize) -> usize {
        while let Some(word) = self.words.get(from / 64) {
            match !word.load(Ordering::Acquire) >> (from % 64) {
                0 => from = (from / 64 + 1) * 64,
                awake => return from + awake.trailing_zeros() as usize,
            }
        }
        from
    }

    /// Puts a handle to sleep, and returns the waker with which to poll it. Call [`Self::wake`] if
    /// that poll finds work.
    #[inline]
    pub fn sleep<'a>(&'a mut self, index: usize, task: &'a Waker) -> &'a Waker {
        if index < ALWAYS_AWAKE {
            return task;
        }
        if index >= self.wakers.len() {
            self.extend_to(index, task);
        }
        self.words[index / 64].fetch_or(mask(index), Ordering::AcqRel);
        &self.wakers[index]
    }

    /// Polls a handle that is awake, and leaves it asleep if `poll` was given a waker and has found nothing.
    ///
    /// `task` is absent if the caller is not about to wait. A caller that always finds work while it spins would
    /// then poll every idle handle for ever, so some go to sleep all the same.
    #[inline]
    pub fn look<T>(
        &mut self,
        index: usize,
        task: Option<&Waker>,
        mut poll: impl FnMut(Option<&Waker>) -> Option<T>,
    ) -> Option<T> {
        if task.is_none() {
            let found = poll(None);
            if found.is_some() || index < AWAKE_WHILE_BUSY {
                return found;
            }
            self.empty_looks = (self.empty_looks + 1) % EMPTY_LOOKS_PER_SLEEP;
            if self.empty_looks != 0 {
                return None;
            }
        }
        let own = self.sleep(index, task.unwrap_or(Waker::noop()));
        poll(Some(own)).inspect(|_| self.wake(index))
    }

    /// Includes a handle in the next pass, without waking the task.
    #[inline]
    pub fn wake(&self, index: usize) {
        if let Some(word) = self.words.get(index / 64)
            && word.load(Ordering::Relaxed) & mask(index) != 0
        {
            word.fetch_and(!mask(index), Ordering::AcqRel);
        }
    }

    /// Like [`Self::wake`], for all handles.
    #[inline]
    pub fn wake_all(&self) {
        for word in &self.words {
            word.store(0, Ordering::Relaxed);
        }
    }

    #[cold]
    fn extend_to(&mut self, last: usize, task: &Waker) {
        self.task.register(task);
        self.words.resize_with(last / 64 + 1, Arc::default);
        for index in self.wakers.len()..=last {
            self.wakers.push(Waker::from(Arc::new(Bit {
                word: Arc::clone(&self.words[index / 64]),
                mask: mask(index),
                task: Arc::clone(&self.task),
            })));
        }
    }
}

#[inline]
fn mask(index: usize) -> u64 {
    1 << (index % 64)
}

struct Bit {
    word: Arc<AtomicU64>,
    mask: u64,
    task: Arc<UserWaker>,
}

impl Wake for Bit {
    fn wake(self: Arc<Bit>) {
        self.word.fetch_and(!self.mask, Ordering::AcqRel);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_handles_go_to_sleep_although_the_task_never_waits() {
        let (mut sleepers, mut wakers) = (Sleepers::default(), vec![None; 200]);
        let mut pass = |wakers: &mut [Option<Waker>]| {
            let (mut index, mut polled) = (sleepers.next_awake(0), Vec::new());
            while index < wakers.len() {
                polled.push(index);
                sleepers.look(index, None, |waker| {
                    wakers[index] = waker.cloned();
                    (index == 70).then_some(())
                });
                index = sleepers.next_awake(index + 1);
            }
            polled.split_off(AWAKE_WHILE_BUSY)
        };
        (0..2_000).for_each(|_| drop(pass(&mut wakers)));
        assert_eq!(pass(&mut wakers), [70]);
        wakers[199].take().unwrap().wake();
        assert_eq!(pass(&mut wakers), [70, 199]);
    }
}
