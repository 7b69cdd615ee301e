//! A model of Pulsar's legacy permit handling, for comparison only.
//!
//! | Behaviour | Report |
//! |---|---|
//! | Permits count messages, but that many entries are read and dispatched | apache/pulsar#6719 |
//! | With estimation, permits are divided by a moving average and excess entries are read again | apache/pulsar#6719, #7266 |
//!
//! It reads one entry per permit, and by default at most 100 at once.

/// Default maximum entries per read.
pub(super) const BATCH_MAX: u64 = 100;

/// A stored entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// One consumer that reads a backlog from its start.
#[derive(Clone, Debug)]
pub(super) struct Reader<'a> {
    pub(super) backlog: &'a [Entry],
    /// Remaining permits; negative after an overrun.
    pub(super) permits: i64,
    /// Maximum entries per read.
    pub(super) batch_max: u64,
    /// Moving average of messages per entry, initially 0. `None` disables estimation.
    average: Option<f64>,
    /// Messages read from storage, including repeated reads.
    pub(super) read_messages: u64,
    pub(super) read_entries: u64,
    pub(super) delivered_messages: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn new(backlog: &'a [Entry], batch_max: u64) -> Reader<'a> {
        Reader {
            backlog,
            permits: 0,
            batch_max,
            average: None,
            read_messages: 0,
            read_entries: 0,
            delivered_messages: 0,
        }
    }

    /// Creates a reader with effectively unlimited permits.
    pub(super) fn unlimited(backlog: &'a [Entry]) -> Reader<'a> {
        let permits = i64::MAX / 2;
        Reader {
            permits,
            ..Reader::new(backlog, BATCH_MAX)
        }
    }

    /// Enables `preciseDispatcherFlowControl`.
    #[cfg(test)]
    pub(super) fn estimating(self) -> Reader<'a> {
        let average = Some(0.0);
        Reader { average, ..self }
    }

    /// Grants permits and reads until there are none left.
    pub(super) fn grant(&mut self, messages: u32) {
        self.permits += i64::from(messages);
        while !self.read(u64::MAX).is_empty() {}
    }

    /// Reads up to `left` entries and returns those that were dispatched.
    pub(super) fn read(&mut self, left: u64) -> &'a [Entry] {
        let permits = self.permits.max(0).unsigned_abs();
        let wanted = match self.average {
            Some(average) if average > 0.0 => (permits as f64 / average).ceil() as u64,
            _ => permits,
        };
        let count = wanted.min(self.batch_max).min(left);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let read = &self.backlog[..count.min(self.backlog.len())];
        self.read_entries += read.len() as u64;
        self.read_messages += messages(read);
        let mut dispatched = read.len();
        if self.average.is_some() {
            let mut permits = self.permits;
            let has_permits = |entry: &&Entry| {
                let has_permits = permits > 0;
                permits -= entry.messages.cast_signed();
                has_permits
            };
            dispatched = read.iter().take_while(has_permits).count();
        }
        let (dispatched, rest) = (&read[..dispatched], &self.backlog[dispatched..]);
        self.backlog = rest;
        self.permits -= messages(dispatched).cast_signed();
        self.delivered_messages += messages(dispatched);
        if let (Some(average), false) = (&mut self.average, dispatched.is_empty()) {
            let sample = messages(dispatched) as f64 / dispatched.len() as f64;
            *average = match *average {
                0.0 => sample,
                old => 0.9 * old + 0.1 * sample,
            };
        }
        dispatched
    }
}

pub(super) fn messages(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.messages).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(sizes: &[u64]) -> Vec<Entry> {
        let entry = |&messages| Entry {
            messages,
            bytes: messages,
        };
        sizes.iter().map(entry).collect()
    }

    /// The example of apache/pulsar#6719.
    #[test]
    fn reads_one_entry_per_permit() {
        let backlog = entries(&[1000; 600]);
        let mut reader = Reader::new(&backlog, 500);
        reader.grant(1000);
        assert_eq!(
            (reader.read_entries, reader.delivered_messages),
            (500, 500_000)
        );
        assert_eq!(reader.permits, -499_000);
    }

    #[test]
    fn estimation_reads_more_than_it_dispatches() {
        let backlog = entries(&[1, 1, 1, 1000, 1000, 1000, 1000]);
        let mut reader = Reader::new(&backlog, 500).estimating();
        reader.grant(3);
        assert_eq!((reader.read_messages, reader.delivered_messages), (3, 3));
        reader.grant(4);
        assert_eq!(reader.delivered_messages, 1003);
        assert_eq!(reader.read_messages, 4003);
    }
}
