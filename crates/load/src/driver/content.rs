//! The payloads of a run, and the check that they arrived unchanged.

use std::io::Write as _;
use std::sync::Arc;

use crate::workload::events::Events;
use crate::workload::payload::{FILL, HEADER_BYTES, Header, is_filled};
use crate::workload::sizes::Sizes;
use crate::workload::spec::Workload;

/// The messages of a run.
#[derive(Debug)]
pub(crate) enum Content {
    /// Entries of `batch` messages, filled up to `bytes`, which is the largest size of a `mix`.
    Generated {
        bytes: usize,
        batch: usize,
        mix: Option<Sizes>,
    },
    /// The lines of a file.
    Replayed {
        events: Arc<Events>,
        /// The lines of each partition, by sequence.
        lines: Vec<Vec<u32>>,
    },
}

/// A summary of a delivered entry, for the checks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    /// The header of its first message, unless that has none.
    pub(super) first: Option<Header>,
    pub(super) messages: u32,
    pub(super) bytes: usize,
    /// Whether its messages are consecutive and have the payloads that were sent.
    pub(super) is_intact: bool,
}

impl Content {
    pub(crate) fn generated(workload: &Workload) -> Content {
        Content::Generated {
            bytes: workload.sizes.largest(),
            batch: workload.batch,
            mix: workload.sizes.is_mixed().then(|| workload.sizes.clone()),
        }
    }

    /// Routes each key to one of the topics, which preserves its order.
    pub(crate) fn replayed(events: &Arc<Events>, partitions: usize) -> Content {
        let mut lines = vec![Vec::new(); partitions];
        for line in 0..events.len() {
            let partition = events
                .message_key(line)
                .map_or(0, |key| partition_of(key, partitions));
            lines[partition].push(u32::try_from(line).expect("the file is smaller than 4 GiB"));
        }
        let events = Arc::clone(events);
        Content::Replayed { events, lines }
    }

    pub(crate) fn batch(&self) -> usize {
        match self {
            Content::Generated { batch, .. } => *batch,
            Content::Replayed { .. } => 1,
        }
    }

    /// Returns the payload size of an entry: the mean of a mix, and otherwise the largest.
    pub(crate) fn entry_bytes(&self) -> usize {
        match self {
            Content::Generated {
                mix: Some(mix),
                batch,
                ..
            } => mix.mean() * batch,
            _ => self.message_bytes() * self.batch(),
        }
    }

    /// Returns the payload size of the largest message.
    #[inline]
    pub(super) fn message_bytes(&self) -> usize {
        match self {
            Content::Generated { bytes, .. } => *bytes,
            Content::Replayed { events, .. } => HEADER_BYTES + events.longest(),
        }
    }

    /// Returns the size of a generated message. Those of an entry all have the same.
    #[inline]
    pub(super) fn size_of(&self, header: &Header) -> usize {
        match self {
            Content::Generated {
                mix: Some(mix),
                batch,
                ..
            } => mix.draw((header.sequence / *batch as u64) ^ (u64::from(header.producer) << 40)),
            _ => self.message_bytes(),
        }
    }

    pub(super) fn read<'a>(
        &self,
        partition: usize,
        payloads: impl Iterator<Item = &'a [u8]>,
    ) -> Received {
        let mut entry = Received {
            first: None,
            messages: 0,
            bytes: 0,
            is_intact: true,
        };
        for payload in payloads {
            let header = Header::read(payload);
            if entry.messages == 0 {
                entry.first = header;
            }
            let expected = entry.first.map(|first| first.nth(entry.messages.into()));
            entry.is_intact &= header == expected
                && header.is_some_and(|it| self.matches(partition, &it, payload));
            entry.messages += 1;
            entry.bytes += payload.len();
        }
        entry
    }

    fn matches(&self, partition: usize, header: &Header, payload: &[u8]) -> bool {
        match self {
            Content::Generated { .. } => is_filled(payload, self.size_of(header)),
            Content::Replayed { events, lines } => {
                let line = lines[partition].get(header.sequence as usize);
                line.is_some_and(|&line| events.line(line as usize) == &payload[HEADER_BYTES..])
            }
        }
    }
}

fn partition_of(key: &[u8], partitions: usize) -> usize {
    match partitions {
        1 => 0,
        _ => pelton::producers::key_hash(key) as usize % partitions,
    }
}

/// Where the next entry goes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination {
    pub(super) partition: usize,
    /// The producer's index within its topic.
    pub(super) producer: usize,
    /// The index of the key, or 0 without one.
    pub(super) key: usize,
}

/// Makes the entries. Topics and producers take turns, and so do partitions if there is no key.
#[derive(Debug)]
pub(super) struct Source {
    topics: usize,
    partitions: usize,
    producers: usize,
    keys: usize,
    /// The cumulative weights of skewed keys, or none.
    weights: Vec<f64>,
    random: fastrand::Rng,
    /// Whether keys are four bytes that recur in a fixed order, which is cheaper than drawing them.
    has_cyclic_keys: bool,
    /// Entries sent.
    sent: usize,
    /// The topic and the producer whose turn it is, and how often all have had theirs.
    topic: usize,
    producer: usize,
    laps: usize,
    /// Chosen once, so that a full queue does not change the distribution.
    next: Option<Destination>,
    key: Vec<u8>,
    payloads: Vec<u8>,
}

impl Source {
    pub(super) fn new(workload: &Workload, is_bulk: bool) -> Source {
        let ranks = (1..=workload.keys).take_while(|_| workload.key_skew > 0.0);
        let weights = ranks.scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-workload.key_skew);
            Some(*sum)
        });
        Source {
            topics: workload.topics,
            partitions: workload.topic_partitions(),
            producers: workload.producers,
            keys: workload.keys,
            weights: weights.collect(),
            random: fastrand::Rng::with_seed(workload.seed).fork(),
            has_cyclic_keys: is_bulk && workload.key_skew == 0.0,
            sent: 0,
            topic: 0,
            producer: 0,
            laps: 0,
            next: None,
            key: Vec::new(),
            payloads: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn destination(&mut self, content: &Content) -> Destination {
        let next = self.next.unwrap_or_else(|| self.choose(content));
        *self.next.insert(next)
    }

    fn choose(&mut self, content: &Content) -> Destination {
        let (key, partition) = match content {
            Content::Replayed { events, .. } => {
                let key = events.message_key(self.sent);
                let partition = key.map_or(0, |key| partition_of(key, self.topics));
                return Destination {
                    partition,
                    producer: 0,
                    key: 0,
                };
            }
            _ if self.keys == 0 && self.partitions == 1 => (0, 0),
            _ if self.keys == 0 => (0, (self.laps + self.producer) % self.partitions),
            _ if self.has_cyclic_keys => {
                // A prime stride visits each key once per cycle.
                let key = self.sent.wrapping_mul(7_919) % self.keys;
                self.key.clear();
                self.key.extend_from_slice(&(key as u32).to_le_bytes());
                (key, partition_of(&self.key, self.partitions))
            }
            _ => {
                let key = self.draw_key();
                self.key.clear();
                let _ = write!(self.key, "key-{key}");
                (key, partition_of(&self.key, self.partitions))
            }
        };
        Destination {
            partition: self.topic * self.partitions + partition,
            producer: self.producer,
            key,
        }
    }

    fn draw_key(&mut self) -> usize {
        let Some(total) = self.weights.last() else {
            return self.random.usize(..self.keys);
        };
        let drawn = self.random.f64() * total;
        self.weights.partition_point(|&sum| sum < drawn)
    }

    /// Returns the key and the payloads of the next entry, whose first message has `header`.
    #[inline]
    pub(super) fn fill<'a>(
        &'a mut self,
        content: &'a Content,
        header: Header,
    ) -> (Option<&'a [u8]>, &'a [u8]) {
        match content {
            Content::Generated { bytes, batch, mix } => {
                // The headers of a batch of another size would be left in the padding.
                if mix.is_some() && *batch > 1 {
                    self.payloads.clear();
                }
                let bytes = mix.as_ref().map_or(*bytes, |_| content.size_of(&header));
                if self.payloads.len() < bytes * batch {
                    self.payloads.resize(bytes * batch, FILL);
                }
                let payloads = &mut self.payloads[..bytes * batch];
                for (payload, index) in payloads.chunks_exact_mut(bytes).zip(0..) {
                    header.nth(index).write(payload);
                }
                ((self.keys > 0).then_some(&self.key), payloads)
            }
            Content::Replayed { events, .. } => {
                self.payloads.resize(HEADER_BYTES, 0);
                header.write(&mut self.payloads);
                self.payloads.extend_from_slice(events.line(self.sent));
                (events.message_key(self.sent), &self.payloads)
            }
        }
    }

    /// Returns the payloads of consecutive single-message entries, one for each of `intended_ns`.
    #[inline]
    pub(super) fn fill_burst(
        &mut self,
        message_bytes: usize,
        mut header: Header,
        intended_ns: &[u64],
    ) -> &[u8] {
        self.payloads
            .resize(message_bytes * intended_ns.len(), FILL);
        for (payload, &ns) in self
            .payloads
            .chunks_exact_mut(message_bytes)
            .zip(intended_ns)
        {
            header.intended_ns = ns;
            header.write(payload);
            header.sequence += 1;
        }
        &self.payloads
    }

    #[inline]
    pub(super) fn advance(&mut self) {
        self.sent += 1;
        self.next = None;
        self.topic += 1;
        if self.topic == self.topics {
            self.topic = 0;
            self.producer += 1;
        }
        if self.producer == self.producers {
            self.producer = 0;
            self.laps += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: Content = Content::Generated {
        bytes: 32,
        batch: 2,
        mix: None,
    };

    fn destinations(workload: &Workload, count: usize) -> Vec<Destination> {
        let mut source = Source::new(workload, false);
        let next = |_| (source.destination(&CONTENT), source.advance()).0;
        (0..count).map(next).collect()
    }

    #[test]
    fn every_producer_sends_to_every_partition() {
        let workload = Workload {
            topics: 2,
            partitions: 2,
            producers: 2,
            ..Workload::default()
        };
        let sent = destinations(&workload, 8).into_iter();
        let pairs =
            std::collections::BTreeSet::from_iter(sent.map(|it| (it.partition, it.producer)));
        assert_eq!(pairs.len(), 8);
    }

    #[test]
    fn skewed_keys_follow_zipfs_law() {
        let workload = Workload {
            keys: 4,
            key_skew: 1.0,
            ..Workload::default()
        };
        let sent = destinations(&workload, 25_000);
        for (key, expected) in [12_000, 6_000, 4_000, 3_000].into_iter().enumerate() {
            let count = sent.iter().filter(|it| it.key == key).count();
            assert!(count.abs_diff(expected) < 300, "{key}: {count}");
        }
    }

    #[test]
    fn a_message_of_a_mix_must_have_its_own_size() {
        let sizes = ["32", "48"].map(|it| it.parse().unwrap());
        let workload = Workload {
            sizes: Sizes::mix(&sizes).unwrap(),
            batch: 3,
            ..Workload::default()
        };
        let (content, mut source) = (Content::generated(&workload), Source::new(&workload, false));
        for entry in 0..20 {
            let header = Header::read(&[0; HEADER_BYTES]).unwrap().nth(3 * entry);
            let sent = source.fill(&content, header).1;
            let bytes = sent.len() / 3;
            assert!(content.read(0, sent.chunks(bytes)).is_intact);
            let mut other = sent[..bytes].to_vec();
            other.resize(32 + 48 - bytes, FILL);
            assert!(!content.read(0, [&*other].into_iter()).is_intact);
        }
    }

    #[test]
    fn a_changed_or_reordered_batch_is_not_intact() {
        let header = Header::read(&[0; HEADER_BYTES]).unwrap();
        let sent = Source::new(&Workload::default(), false)
            .fill(&CONTENT, header)
            .1
            .to_vec();
        assert!(CONTENT.read(0, sent.chunks(32)).is_intact);
        assert!(!CONTENT.read(0, sent.chunks(32).rev()).is_intact);
        assert!(!CONTENT.read(0, sent[..63].chunks(32)).is_intact);
    }
}
