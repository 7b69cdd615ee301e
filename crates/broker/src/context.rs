//! The environment of a topic or subscription.

use std::collections::VecDeque;
use std::ops::Range;

use pelton_metrics::Warning;
use pelton_storage::{Log, StateBytes, TopicSlot};

use crate::api::{
    Effect, EntryFormat, Now, Options, Reason, RequestError, RequestId, Response, Why,
};
use crate::consumer::Consumers;
use crate::dead_letter::DeadLetters;
use crate::id_room::{IdRoom, Surroundings};
use crate::isolation::Isolation;
use crate::metrics::Metrics;
use crate::sampling::Sampler;
use crate::scheduler::{Scheduler, Timer};
use crate::tracking::{Charge, Tracking};
use crate::unread_letters::UnreadLetters;

/// The delay of [`Ctx::retry_soon`].
const RETRY_NS: u64 = 5_000_000;

/// The log, the time, and the destinations for output.
///
/// It gives no access to topics, subscriptions, producers, limits or metadata. A method that needs
/// one of those takes it as an argument.
#[derive(Debug)]
pub(crate) struct Ctx {
    pub(crate) log: Log,
    pub(crate) now: Now,
    pub(crate) effects: VecDeque<Effect>,
    pub(crate) consumers: Consumers,
    pub(crate) dead_letters: DeadLetters,
    pub(crate) unread_letters: UnreadLetters,
    /// See [`Options::unclaimed_bytes_max`].
    pub(crate) unclaimed_bytes_max: u64,
    pub(crate) scheduler: Scheduler,
    pub(crate) tracking: Tracking,
    pub(crate) ids: IdRoom,
    pub(crate) isolation: Isolation,
    /// Whether any entry waits for its atomic write, so that a cumulative ack has to pass over it.
    pub(crate) has_committing_inputs: bool,
    pub(crate) metrics: Metrics,
    pub(crate) sampler: Sampler,
    /// Memory for the ranges of an ack counter. It is empty between calls.
    pub(crate) ack_ranges: Vec<Range<u64>>,
    pub(crate) format: EntryFormat,
    /// For each kind of warning, the earliest time of the next report by [`Ctx::warn`].
    pub(crate) next_warning_ns: [u64; Warning::ALL.len()],
    /// The error that poisoned the log, and its monotonic time.
    log_failure: Option<(String, u64)>,
}

impl Ctx {
    pub(crate) fn new(log: Log, options: &Options) -> Self {
        let mut scheduler = Scheduler::default();
        scheduler.tails.opening_entries = options.tail_entries;
        let limits = log.state_limits();
        Self {
            tracking: Tracking::new(limits.tracking),
            ids: IdRoom::new(limits.ids),
            log,
            now: Now::default(),
            isolation: Isolation::default(),
            has_committing_inputs: false,
            effects: VecDeque::new(),
            consumers: Consumers::default(),
            dead_letters: DeadLetters::new(options.letter_kind),
            unread_letters: UnreadLetters::default(),
            unclaimed_bytes_max: options.unclaimed_bytes_max,
            scheduler,
            metrics: Metrics::default(),
            sampler: Sampler::default(),
            ack_ranges: Vec::new(),
            format: options.format,
            next_warning_ns: [0; Warning::ALL.len()],
            log_failure: None,
        }
    }

    /// Emits the reply to a request, unless it is deferred.
    pub(crate) fn respond(&mut self, id: RequestId, response: Response) {
        if let Some(reply) = response.transpose() {
            self.effects.push_back(Effect::Reply { id, reply });
        }
    }

    /// Returns the Unix millisecond at which to continue a sweep that has yielded or that waits for
    /// an index page.
    pub(crate) fn resume_ms(&self, slot: TopicSlot) -> u64 {
        self.now.wall_ms
            + if self.log.has_read_failure(slot) {
                1_000
            } else {
                1
            }
    }

    /// Sets a timer that schedules a topic's subscriptions, and returns its time.
    pub(crate) fn retry_soon(&mut self, slot: TopicSlot) -> u64 {
        // The time is rounded, so that the subscriptions of a topic share a timer. The timer for
        // read retries schedules them all, so it is used here, with an ordinal that no read has.
        let retry_ns = (self.now.mono_ns + 1).next_multiple_of(RETRY_NS);
        let timer = Timer::ReadRetry(slot, self.log.topic_key(slot), u64::MAX);
        self.scheduler.timers.insert(timer, retry_ns);
        retry_ns
    }

    /// Changes what a subscription uses of the memory for tracking. If that frees some,
    /// the subscriptions that wait for it try again.
    pub(crate) fn replace_charge(&mut self, old: Charge, new: Charge) {
        if old != new {
            for slot in self.tracking.replace(old, new) {
                self.retry_soon(slot);
            }
            self.share_memory();
        }
    }

    /// Calls `change` with the room for ids, and then tells the log what memory they need.
    #[inline]
    pub(crate) fn change_ids<T>(
        &mut self,
        change: impl FnOnce(&mut IdRoom, &mut Surroundings<'_>) -> T,
    ) -> T {
        let bytes = self.ids.bytes();
        let mut at = Surroundings {
            log: &mut self.log,
            scheduler: &mut self.scheduler,
            now_ms: self.now.wall_ms,
        };
        let result = change(&mut self.ids, &mut at);
        if self.ids.bytes() != bytes {
            self.share_memory();
        }
        result
    }

    /// Returns whether tracking or ids hold memory, so that their rooms have to follow the backlog and deliveries.
    #[inline]
    pub(crate) fn has_state(&self) -> bool {
        self.tracking.needed_bytes() > 0 || self.ids.bytes() > 0
    }

    /// Tells the log what memory tracking and ids need, and gives each of them what the other uses leave.
    #[inline(never)]
    pub(crate) fn share_memory(&mut self) {
        let rooms = self.log.set_state_needs(StateBytes {
            tracking: self.tracking.needed_bytes(),
            ids: self.ids.needed_bytes(),
        });
        self.ids.set_room(rooms.ids, &mut self.scheduler);
        for slot in self.tracking.set_room(rooms.tracking) {
            self.retry_soon(slot);
        }
    }

    pub(crate) fn poison(&mut self, error: String) {
        self.log_failure = Some((error, self.now.mono_ns));
    }

    #[inline]
    pub(crate) fn is_poisoned(&self) -> bool {
        self.log_failure.is_some()
    }

    /// Fails if the log is poisoned.
    pub(crate) fn check_log(&self) -> Result<(), RequestError> {
        match self.log_failure.clone() {
            Some((error, _)) => Err(RequestError::Poisoned { error }),
            None => Ok(()),
        }
    }

    pub(crate) fn poisoned_reason(&self) -> Option<Reason> {
        let (error, since_ns) = self.log_failure.clone()?;
        Some(self.now.reason(since_ns, Why::LogPoisoned { error }))
    }
}

/// Issues the serial numbers that distinguish successive users of a port slot. They wrap around.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Serials(u32);

impl Serials {
    pub(crate) fn new() -> Self {
        Self(1)
    }

    pub(crate) fn peek(self) -> u32 {
        self.0
    }

    pub(crate) fn issue(&mut self) -> u32 {
        let serial = self.0;
        self.0 = serial.wrapping_add(1);
        serial
    }

    /// Skips the serials that another shard has issued, so that those of a migrated slot keep
    /// rising.
    pub(crate) fn advance_to(&mut self, other: Self) {
        if other.0.wrapping_sub(self.0).cast_signed() > 0 {
            *self = other;
        }
    }
}
