//! Seeded fault injection between the driver and the operation table. Neither `LD_PRELOAD` nor
//! strace can inject faults into io_uring operations.

use std::collections::VecDeque;
use std::io;

use crate::disk::op::RawCompletion;

/// Shortens, fails, duplicates, delays and reorders results.
#[derive(Debug)]
pub(crate) struct Faults {
    random: Random,
    held: Vec<RawCompletion>,
    /// Faults applied in order before any random ones.
    pub(crate) script: VecDeque<Fault>,
    /// Percentages of results that are shortened, replaced by EINTR or EAGAIN, and duplicated.
    pub(crate) shorten_percent: u64,
    pub(crate) retry_percent: u64,
    pub(crate) duplicate_percent: u64,
    /// Number of results held back for reordering.
    pub(crate) delay: usize,
    /// Withholds all results to simulate a hung device.
    pub(crate) stuck: bool,
}

/// A fault applied to one result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// Caps the byte count.
    Short(usize),
    /// Fails with this errno.
    Errno(i32),
}

impl Faults {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: Random(seed),
            held: Vec::new(),
            script: VecDeque::new(),
            shorten_percent: 0,
            retry_percent: 0,
            duplicate_percent: 0,
            delay: 0,
            stuck: false,
        }
    }

    pub(crate) fn scripted(script: impl IntoIterator<Item = Fault>) -> Self {
        Self {
            script: script.into_iter().collect(),
            ..Self::new(0)
        }
    }

    pub(crate) fn hold(&mut self, mut raw: RawCompletion) {
        match self.script.pop_front() {
            Some(Fault::Short(limit)) => raw.result = raw.result.map(|got| got.min(limit)),
            Some(Fault::Errno(errno)) => raw.result = Err(io::Error::from_raw_os_error(errno)),
            None => self.roll(&mut raw),
        }
        if self.random.percent(self.duplicate_percent) {
            let (user_data, result) = (raw.user_data, Ok(0));
            self.held.push(RawCompletion {
                user_data,
                result,
                memory: None,
            });
            // The original goes first, so that the duplicate finds a free or reused slot.
            let last = self.held.len() - 1;
            self.held.insert(last, raw);
        } else {
            self.held.push(raw);
        }
    }

    /// Returns the next result to deliver, if any.
    pub(crate) fn release(&mut self) -> Option<RawCompletion> {
        if self.stuck || self.held.is_empty() {
            return None;
        }
        if self.delay > 0 && self.held.len() <= self.delay && !self.random.percent(10) {
            return None;
        }
        let at = if self.delay > 0 {
            self.random.below(self.held.len())
        } else {
            0
        };
        // A duplicate has the same user data and must not overtake the original.
        let user_data = self.held[at].user_data;
        let first = self
            .held
            .iter()
            .position(|raw| raw.user_data == user_data)
            .unwrap_or(at);
        Some(self.held.remove(first))
    }

    fn roll(&mut self, raw: &mut RawCompletion) {
        if let Ok(got) = raw.result
            && got > 0
            && self.random.percent(self.shorten_percent)
        {
            // Never 0, which would be the end of the file.
            raw.result = Ok(1 + self.random.below(got));
        } else if self.random.percent(self.retry_percent) {
            let errno = if self.random.percent(50) {
                libc::EINTR
            } else {
                libc::EAGAIN
            };
            raw.result = Err(io::Error::from_raw_os_error(errno));
        }
    }
}

/// A SplitMix64 generator.
#[derive(Debug)]
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next() % bound.max(1) as u64).expect("below a usize")
    }

    pub(crate) fn percent(&mut self, percent: u64) -> bool {
        self.next() % 100 < percent
    }
}
