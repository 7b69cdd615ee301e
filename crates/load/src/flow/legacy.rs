//! The rule that Pelton replaces, played through with the input of a scene. It is here to be compared
//! with and must not be used for anything else.
//!
//! | what it does | public report |
//! |---|---|
//! | permits are messages, yet a read takes as many entries, and all of them are handed over | apache/pulsar#6719 |
//! | with its estimate on, permits are divided by a moving average; what then finds no permit is read again | apache/pulsar#6719, #7266 |

/// Entries that a read takes by default.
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
    /// Messages that it may still be sent; below zero it was sent too many.
    pub(super) permits: i64,
    /// Entries that one read takes at most.
    pub(super) batch_max: u64,
    /// Messages per entry, 0 before the first; `None`: entries are counted as messages.
    average: Option<f64>,
    /// Messages read from the store, those read again included.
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

    /// With permits for everything.
    pub(super) fn ample(backlog: &'a [Entry]) -> Reader<'a> {
        let permits = i64::MAX / 2;
        Reader {
            permits,
            ..Reader::new(backlog, BATCH_MAX)
        }
    }

    /// The same with `preciseDispatcherFlowControl`.
    pub(super) fn estimating(self) -> Reader<'a> {
        let average = Some(0.0);
        Reader { average, ..self }
    }

    /// Grants permits and reads until there are none left.
    pub(super) fn grant(&mut self, messages: u32) {
        self.permits += i64::from(messages);
        while !self.read(u64::MAX).is_empty() {}
    }

    /// One read, of `left` entries at most, and what of it was handed over.
    pub(super) fn read(&mut self, left: u64) -> &'a [Entry] {
        let permits = self.permits.max(0).unsigned_abs();
        let wished = match self.average {
            Some(average) if average > 0.0 => (permits as f64 / average).ceil() as u64,
            _ => permits,
        };
        let count = wished.min(self.batch_max).min(left);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let read = &self.backlog[..count.min(self.backlog.len())];
        self.read_entries += read.len() as u64;
        self.read_messages += messages(read);
        let mut handed = read.len();
        if self.average.is_some() {
            let mut permits = self.permits;
            let pays = |entry: &&Entry| {
                let pays = permits > 0;
                permits -= entry.messages.cast_signed();
                pays
            };
            handed = read.iter().take_while(pays).count();
        }
        let (handed, rest) = (&read[..handed], &self.backlog[handed..]);
        self.backlog = rest;
        self.permits -= messages(handed).cast_signed();
        self.delivered_messages += messages(handed);
        if let (Some(average), false) = (&mut self.average, handed.is_empty()) {
            let sample = messages(handed) as f64 / handed.len() as f64;
            *average = match *average {
                0.0 => sample,
                old => 0.9 * old + 0.1 * sample,
            };
        }
        handed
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
    fn it_reads_as_many_entries_as_there_are_permits() {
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
    fn its_estimate_reads_what_it_then_may_not_hand_over() {
        let backlog = entries(&[1, 1, 1, 1000, 1000, 1000, 1000]);
        let mut reader = Reader::new(&backlog, 500).estimating();
        reader.grant(3);
        assert_eq!((reader.read_messages, reader.delivered_messages), (3, 3));
        reader.grant(4);
        assert_eq!(reader.delivered_messages, 1003);
        assert_eq!(reader.read_messages, 4003);
    }
}
