//! Requests that have to read entry bodies before they can be carried out.
//!
//! Producers' clocks may be skewed in any way, so a seek by their time scans the topic in log order,
//! a bounded number of entries per turn, and then continues as a seek by position. The topic is
//! served meanwhile; only later seeks of the same subscription wait.

use std::collections::VecDeque;

use pelton_storage::{Fetch, Place, TopicSlot};

use crate::{Broker, InitialPosition, Request, RequestError, RequestId, SeekTo, TopicId};

/// Entries that all scans together look at in one turn.
const STEPS_PER_TURN: u32 = 512;
const READ_AHEAD_BYTES: u64 = 1 << 20;

/// The scans of one shard.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    runnable: VecDeque<Scan>,
    /// Waiting for a read or a read buffer.
    blocked: VecDeque<Scan>,
}

#[derive(Debug)]
struct Scan {
    id: RequestId,
    request: Request,
    topic: TopicId,
    goal: Goal,
    /// The ordinal to look at next.
    next: u64,
    /// Later seeks of the same subscription, in order.
    followers: Vec<(RequestId, Request)>,
}

#[derive(Clone, Copy, Debug)]
enum Goal {
    /// Finds the first entry published at or after this Unix millisecond.
    PublishedSince(u64),
    /// Checks that a new consumer can decode its first entry.
    CheckFormat,
}

enum Progress {
    Runnable,
    Blocked,
    Done,
}

impl Scans {
    #[inline]
    pub(crate) fn is_runnable(&self) -> bool {
        !self.runnable.is_empty()
    }

    /// Retries the blocked scans in the next turn.
    #[inline]
    pub(crate) fn wake(&mut self) {
        while let Some(scan) = self.blocked.pop_front() {
            self.runnable.push_back(scan);
        }
    }

    pub(crate) fn is_scanning(&self, topic: TopicId) -> bool {
        (self.runnable.iter().chain(&self.blocked)).any(|scan| scan.topic == topic)
    }

    /// The scan that `request` must not overtake.
    fn ahead_of(&mut self, request: &Request) -> Option<&mut Scan> {
        let sought = sought_subscription(request)?;
        let mut scans = self.runnable.iter_mut().chain(&mut self.blocked);
        scans.find(|scan| sought_subscription(&scan.request) == Some(sought))
    }
}

impl Broker {
    /// Takes a request, and defers it if it depends on a scan.
    pub(crate) fn scan_or_request(&mut self, id: RequestId, mut request: Request) {
        if let Some(scan) = self.scans.ahead_of(&request) {
            return scan.followers.push((id, request));
        }
        match request.topic().zip(self.goal_of(&mut request)) {
            Some((topic, (goal, next))) => self.scans.runnable.push_back(Scan {
                id,
                request,
                topic,
                goal,
                next,
                followers: Vec::new(),
            }),
            None => self.request(id, request),
        }
    }

    /// The scan that a request needs, and the ordinal at which it starts.
    fn goal_of(&self, request: &mut Request) -> Option<(Goal, u64)> {
        let format = self.options.format;
        match (*start_mut(request)?, request) {
            (InitialPosition::Since(ms), _) if format.publish_time.is_some() => {
                Some((Goal::PublishedSince(ms), 0))
            }
            (initial, Request::Subscribe(asked)) if format.check_on_subscribe => {
                let first = match self.find_sub(asked.topic, &asked.subscription).ok()? {
                    Some(index) => self.sub(index).window.floor(),
                    None => self.initial_ordinal(asked.topic, initial),
                };
                let may_be_foreign = self.topic_at(asked.topic.0).format.covers(first);
                may_be_foreign.then_some((Goal::CheckFormat, first))
            }
            _ => None,
        }
    }

    /// Advances the scans, round robin from one turn to the next.
    #[cold]
    pub(crate) fn run_scans(&mut self) {
        let mut steps = STEPS_PER_TURN;
        while steps > 0
            && let Some(mut scan) = self.scans.runnable.pop_front()
        {
            let progress = loop {
                steps -= 1;
                match self.step_scan(&mut scan) {
                    Ok(Progress::Runnable) if steps > 0 => {}
                    progress => break progress,
                }
            };
            match progress {
                Ok(Progress::Runnable) => self.scans.runnable.push_back(scan),
                Ok(Progress::Blocked) => self.scans.blocked.push_back(scan),
                Ok(Progress::Done) => self.finish_scan(scan, Ok(())),
                Err(error) => self.finish_scan(scan, Err(error)),
            }
        }
    }

    /// Refuses the deferred requests at shutdown: nothing may be appended once the log is closed.
    pub(crate) fn cancel_scans(&mut self) {
        let Scans { runnable, blocked } = std::mem::take(&mut self.scans);
        for scan in runnable.into_iter().chain(blocked) {
            self.answer(scan.id, Err(RequestError::ShuttingDown));
            for (id, _) in scan.followers {
                self.answer(id, Err(RequestError::ShuttingDown));
            }
        }
    }

    fn finish_scan(&mut self, scan: Scan, result: Result<(), RequestError>) {
        match result {
            Ok(()) => self.request(scan.id, scan.request),
            Err(error) => self.answer(scan.id, Err(error)),
        }
        for (id, request) in scan.followers {
            self.scan_or_request(id, request);
        }
    }

    fn step_scan(&mut self, scan: &mut Scan) -> Result<Progress, RequestError> {
        let slot = self.find_topic(scan.topic)?.slot;
        let Goal::PublishedSince(since_ms) = scan.goal else {
            return self.check_first_entry(scan, slot);
        };
        let progress = self.step_time_scan(scan, since_ms)?;
        if let (Progress::Done, Some(start)) = (&progress, start_mut(&mut scan.request)) {
            // Not `Latest` at the end: entries may arrive while the request waits for a metadata write.
            let position = self.log.position(slot, scan.next).or_else(|| {
                let last = self.log.position_before(slot, scan.next)?;
                Some(last.nth(1))
            });
            *start = position.map_or(InitialPosition::Earliest, InitialPosition::At);
        }
        Ok(progress)
    }

    fn step_time_scan(&mut self, scan: &mut Scan, since_ms: u64) -> Result<Progress, RequestError> {
        let topic = self.topics[scan.topic.0 as usize].as_mut().expect("found");
        let (slot, index) = (topic.slot, topic.time_index.get_or_insert_default());
        let first = self.log.first(slot);
        index.trim(first);
        let ordinal = scan.next.max(first);
        scan.next = index.skip(ordinal, since_ms);
        if scan.next >= self.log.ready_end(slot) {
            return Ok(Progress::Done);
        }
        if scan.next > ordinal {
            return Ok(Progress::Runnable);
        }
        let publish_time = self.options.format.publish_time;
        let produced_ms = match self.log.locate(slot, ordinal) {
            Place::Memory(block, at) => publish_time.and_then(|read| read(block.body(at))),
            Place::Failed | Place::Gone => None,
            Place::OnDisk | Place::Reading => {
                self.log.fetch(slot, ordinal, 1, READ_AHEAD_BYTES);
                return Ok(Progress::Blocked);
            }
            Place::Resting => {
                let failure = self.log.read_failure(slot, ordinal);
                return Err(RequestError::ReadFailed {
                    topic: topic.name.to_string(),
                    error: failure.map(|it| it.error.clone()).unwrap_or_default(),
                });
            }
        };
        // Damaged and foreign entries have only the time at which they were stored.
        let stored_ms = || self.log.hints(slot, ordinal).map_or(0, |it| it.publish_ms);
        let publish_ms = produced_ms.unwrap_or_else(stored_ms);
        index.record(ordinal, publish_ms);
        if publish_ms >= since_ms {
            return Ok(Progress::Done);
        }
        scan.next += 1;
        Ok(Progress::Runnable)
    }

    /// An entry that cannot be read now does not hold up the consumer, since dispatch checks it too.
    fn check_first_entry(
        &mut self,
        scan: &Scan,
        slot: TopicSlot,
    ) -> Result<Progress, RequestError> {
        if let Place::Memory(block, at) = self.log.locate(slot, scan.next)
            && !(self.options.format.accepts)(block.body(at))
        {
            let position = block.meta(at).position;
            let topic = self.topic_at(scan.topic.0).name.to_string();
            return Err(RequestError::ForeignEntry { topic, position });
        }
        Ok(match self.log.fetch(slot, scan.next, 1, 0) {
            Fetch::Started | Fetch::AlreadyReading => Progress::Blocked,
            Fetch::NoBuffer | Fetch::NotNeeded => Progress::Done,
        })
    }
}

fn start_mut(request: &mut Request) -> Option<&mut InitialPosition> {
    match request {
        Request::Subscribe(asked) => Some(&mut asked.initial),
        Request::Seek {
            to: SeekTo::Start(start),
            ..
        } => Some(start),
        _ => None,
    }
}

fn sought_subscription(request: &Request) -> Option<(TopicId, &str)> {
    match request {
        Request::Seek {
            topic,
            subscription,
            ..
        } => Some((*topic, subscription)),
        _ => None,
    }
}
