//! HdrHistogram's interval log format, which its Java library and tools read.

use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};

use crate::timeline::Interval;

/// The Java tools expect the column of maxima in milliseconds.
const NS_PER_MS: f64 = 1e6;

/// Writes intervals as they come. Values are nanoseconds. End-to-end latency has no tag, because
/// tools read the untagged lines by default, and that of receipts has the tag `receipt`. Those
/// of a group have the tags `NAME` and `NAME.receipt`.
#[derive(Debug)]
pub struct IntervalLog<W> {
    out: W,
    /// The start of the first interval since the Unix epoch.
    base: Option<Duration>,
}

impl<W: Write> IntervalLog<W> {
    /// Creates a log whose header is written with the first interval.
    pub fn new(out: W) -> IntervalLog<W> {
        IntervalLog { out, base: None }
    }

    /// Appends an interval.
    ///
    /// # Errors
    /// If the write fails.
    pub fn write(&mut self, interval: &Interval) -> io::Result<()> {
        let length = Duration::from_secs_f64(interval.point.seconds);
        let start = Duration::from_millis(interval.ended_unix_ms).saturating_sub(length);
        let mut text = Vec::new();
        let mut serializer = V2DeflateSerializer::new();
        let mut builder = IntervalLogWriterBuilder::new();
        if self.base.is_none() {
            builder.add_comment("[Histogram log format version 1.3]");
            builder
                .with_start_time(UNIX_EPOCH + start)
                .with_base_time(UNIX_EPOCH + start);
        }
        builder.with_max_value_divisor(NS_PER_MS);
        let offset = start.saturating_sub(*self.base.get_or_insert(start));
        let mut log = builder.begin_log_with(&mut text, &mut serializer)?;
        // A tag cannot contain these characters.
        let group = (interval.group.as_ref()).map(|it| it.replace([',', ' ', '\r', '\n'], "_"));
        let receipt = (group.as_ref()).map_or("receipt".into(), |it| format!("{it}.receipt"));
        let receipts =
            (interval.receipt.count() > 0).then(|| (&interval.receipt, Tag::new(&receipt)));
        let deliveries = (&interval.end_to_end, group.as_deref().and_then(Tag::new));
        for (histogram, tag) in [deliveries].into_iter().chain(receipts) {
            log.write_histogram(histogram.as_hdr(), offset, length, tag)
                .map_err(io::Error::other)?;
        }
        // The builder repeats this comment each time.
        let lines = text.split_inclusive(|&byte| byte == b'\n');
        let lines = lines.filter(|line| !line.starts_with(b"#[MaxValueDivisor"));
        self.out.write_all(&Vec::from_iter(lines).concat())
    }
}
