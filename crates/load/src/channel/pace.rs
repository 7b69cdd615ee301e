//! When the messages of a paced round are due.

/// A schedule that is fixed in advance, so a stall counts against every message that it delays.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    pub(super) interval_ns: u64,
    /// The messages of the warm-up, which come first.
    pub(super) untimed: u64,
    pub(super) timed: u64,
    /// The number of timed messages that follow each pause.
    burst: u64,
    pause_ns: u64,
}

impl Pace {
    pub(super) fn steady(per_s: u64, warm_up_ns: u64, timed: u64) -> Pace {
        let interval_ns = 1_000_000_000 / per_s;
        Pace {
            interval_ns,
            untimed: warm_up_ns / interval_ns,
            timed,
            burst: timed,
            pause_ns: 0,
        }
    }

    /// Keeps only the timed messages in the last twentieth of each period.
    pub(super) fn in_bursts(self, period_ns: u64) -> Pace {
        let period = (period_ns / self.interval_ns).min(self.timed);
        let burst = period.div_ceil(20);
        Pace {
            timed: self.timed / period * burst,
            burst,
            pause_ns: (period - burst) * self.interval_ns,
            ..self
        }
    }

    pub(super) fn messages(self) -> u64 {
        self.untimed + self.timed
    }

    /// Returns the time from the start of the round until a message is due.
    #[inline]
    pub(super) fn offset_ns(self, sequence: u64) -> u64 {
        let pauses = sequence
            .checked_sub(self.untimed)
            .map_or(0, |it| it / self.burst + 1);
        sequence * self.interval_ns + pauses * self.pause_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_burst_follows_a_pause() {
        let pace = Pace::steady(1_000_000_000, 2, 80).in_bursts(40);
        let offsets = Vec::from_iter((0..pace.messages()).map(|it| pace.offset_ns(it)));
        assert_eq!(offsets, [0, 1, 40, 41, 80, 81]);
    }
}
