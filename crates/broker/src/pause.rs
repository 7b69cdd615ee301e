//! The pause of a subscription or a key.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Whether a subscription or a key is paused, and until when. A `bool` or a [`Duration`] converts into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Pause {
    /// It is not paused. This resumes it.
    Off,
    /// It is paused until it is resumed.
    On,
    /// It is paused for this time from now. The end is stored as a time of the wall clock.
    For(Duration),
    /// It is paused until this Unix millisecond.
    UntilMs(u64),
}

impl Pause {
    /// Returns the same pause without [`Pause::For`], so that all partitions get the same end.
    #[must_use]
    pub fn starting_at(self, now_ms: u64) -> Pause {
        Pause::ending_at(self.end_ms(now_ms))
    }

    /// Returns 0 if it is off or over, and `u64::MAX` if it has no end.
    pub(crate) fn end_ms(self, now_ms: u64) -> u64 {
        let end_ms = match self {
            Pause::Off => 0,
            Pause::On => u64::MAX,
            Pause::For(time) => {
                let ms = time.as_nanos().div_ceil(1_000_000);
                now_ms.saturating_add(u64::try_from(ms).unwrap_or(u64::MAX))
            }
            Pause::UntilMs(end_ms) => end_ms,
        };
        if end_ms > now_ms { end_ms } else { 0 }
    }

    /// The inverse of [`Pause::end_ms`].
    pub(crate) fn ending_at(end_ms: u64) -> Pause {
        match end_ms {
            0 => Pause::Off,
            u64::MAX => Pause::On,
            _ => Pause::UntilMs(end_ms),
        }
    }

    /// Returns the time of a [`Pause::UntilMs`].
    pub(crate) fn until_ms(self) -> Option<u64> {
        match self {
            Pause::UntilMs(end_ms) => Some(end_ms),
            _ => None,
        }
    }

    /// Joins the two fields in which a subscription's pause is stored.
    pub(crate) fn of_fields(is_paused: bool, until_ms: Option<u64>) -> Pause {
        until_ms.map_or(is_paused.into(), Pause::UntilMs)
    }
}

impl From<bool> for Pause {
    fn from(is_paused: bool) -> Pause {
        if is_paused { Pause::On } else { Pause::Off }
    }
}

impl From<Duration> for Pause {
    fn from(time: Duration) -> Pause {
        Pause::For(time)
    }
}
