//! The input and output types of the readers of both formats.

use std::ops::Range;

/// A cause and a remedy.
pub(super) type InputError = (String, &'static str);

pub(super) const FIX_LINE: &str = "correct or remove that line";

/// The unit of numeric times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Millis,
    /// Microseconds.
    Micros,
    /// Nanoseconds.
    Nanos,
}

impl TimeUnit {
    /// All units with their symbols.
    pub const ALL: [(TimeUnit, &str); 4] = [
        (TimeUnit::Seconds, "s"),
        (TimeUnit::Millis, "ms"),
        (TimeUnit::Micros, "us"),
        (TimeUnit::Nanos, "ns"),
    ];

    pub(super) fn per_second(self) -> i128 {
        1_000_i128.pow(self as u32)
    }
}

/// How to read a file of events. What is unset is detected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputFormat {
    /// The field with the message key. A CSV column can also be given by its number, from 1.
    pub key: Option<String>,
    /// The field with the arrival time. Defaults to `time_ms`, if there is one.
    pub time_field: Option<String>,
    /// The `strptime` pattern of the times. Without one, they are in ISO 8601 or are numbers.
    pub time_format: Option<String>,
    /// The unit of numeric times.
    pub time_unit: Option<TimeUnit>,
    /// The delimiter of a CSV file.
    pub delimiter: Option<u8>,
    /// The line of a CSV file's header, or 0 if every row is an event.
    pub header: Option<usize>,
}

impl InputFormat {
    pub(super) fn time_field(&self) -> &str {
        self.time_field.as_deref().unwrap_or("time_ms")
    }
}

/// One event of a file.
#[derive(Debug)]
pub(super) struct Record {
    /// The number of its first line.
    pub(super) line: usize,
    pub(super) bytes: Range<usize>,
    pub(super) key: Option<String>,
    pub(super) time: Option<String>,
}
