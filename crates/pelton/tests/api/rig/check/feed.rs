//! The received and the missed messages of a lossy subscription add up at every entry, and it drops
//! none of the newest. This needs an exact plan, in which its consumers ack at once and no entry is delayed.

use std::collections::BTreeMap;

use super::Checker;
use crate::rig::event::{Event, Moment};
use crate::rig::history::History;
use crate::rig::process::Process;

pub(in crate::rig) struct Feed {
    sub: usize,
    partitions: Vec<Partition>,
}

#[derive(Default)]
struct Partition {
    /// The number of messages before each entry, and of all.
    offsets: BTreeMap<usize, u64>,
    sent: u64,
    /// The messages that were received or reported as missed.
    seen: u64,
    /// A restart has discarded the count of drops before this offset.
    forgotten_end: u64,
}

impl Feed {
    pub(in crate::rig) fn new(sub: usize, partitions: usize) -> Feed {
        let partitions = (0..partitions).map(|_| Partition::default()).collect();
        Feed { sub, partitions }
    }
}

impl Partition {
    /// Returns the offset of the oldest entry that must not be dropped.
    fn oldest_kept(&self, limit: u64) -> u64 {
        let mut offsets = self.offsets.values().copied();
        offsets.rfind(|it| self.sent - it >= limit).unwrap_or(0)
    }
}

impl Checker for Feed {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let limit = history.plan.subs[self.sub].keep_newest.unwrap();
        match *event {
            Event::Placed { entry } => {
                let part = &mut self.partitions[history.entries[entry].partition];
                part.offsets.insert(entry, part.sent);
                part.sent += u64::from(history.entries[entry].messages);
            }
            Event::Started {
                attempt,
                entry,
                ref seen,
            } if history.attempts[attempt].by.sub == self.sub => {
                let part = &mut self.partitions[history.entries[entry].partition];
                let (offset, missed) = (part.offsets[&entry], seen.missed);
                let expected = part.seen + missed..=part.seen.max(part.forgotten_end) + missed;
                assert!(
                    expected.contains(&offset),
                    "message {offset} follows {}, and reports {missed} missed",
                    part.seen
                );
                assert!(
                    offset <= part.seen.max(part.oldest_kept(limit)),
                    "one of the newest messages was dropped"
                );
                part.seen = offset + seen.messages.len() as u64;
            }
            _ => {}
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        let limit = history.plan.subs[self.sub].keep_newest.unwrap();
        match moment {
            Moment::Opened => {
                (self.partitions.iter_mut()).for_each(|it| it.forgotten_end = it.oldest_kept(limit))
            }
            Moment::Quiet => {
                let all = process.stats();
                for (part, stats) in self
                    .partitions
                    .iter()
                    .zip(process.stats_of(&all, self.sub).unwrap())
                {
                    assert_eq!(
                        stats.backlog_messages,
                        part.sent - part.seen.max(part.oldest_kept(limit)),
                        "the feed's backlog"
                    );
                }
            }
            Moment::Drained => assert!(
                self.partitions.iter().all(|it| it.seen == it.sent),
                "the feed has not caught up"
            ),
            _ => {}
        }
    }
}
