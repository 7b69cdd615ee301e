//! The keys of a keyed pool: a queue of jobs for each, their limits, and whose turn it is.
//!
//! A job is *queued* until it is first offered. It is *active* while a pool holds it or it is ready to
//! be offered again, and [*delayed*](delayed) while it waits for a retry.
//!
//! With a limit of 1, a key's ready jobs go before its queued ones. Otherwise a job that is postponed
//! again and again would starve them, so its *retries* take turns with its other jobs.
//!
//! A key that may start a job is in a [`Line`]. A pass offers the next job of the first key in a
//! pool's ring, and that key then goes to the end. Every change to a key is followed by
//! [`KeyQueues::update`], which puts it into a line or takes it out.
//!
//! This module knows neither the log nor the consumers.

mod by_ordinal;
mod delayed;
mod log_order;
mod ordinals;
mod overrides;
mod overruns;
mod rates;
mod removal;
mod report;
mod resting;
mod returns;
mod table;
mod turns;

#[cfg(test)]
mod tests;

use pelton_flow::Limits;
use pelton_ordered::{OrderedMap, OrderedSet};

use self::by_ordinal::ByOrdinal;
use self::delayed::Delayed;
use self::log_order::LogOrder;
use self::ordinals::ORDINAL_BYTES;
use self::overruns::Overruns;
use self::rates::{KeyRates, RATE_BYTES};
use self::table::{KEY_BYTES, Key, KeyTable};
use self::turns::Turns;
use crate::keys::hash::narrow_hash;
use crate::keys::overrides::KeyOverrides;
use crate::keys::{AssignError, Owners};

pub(crate) use report::{KeyReport, KeyWait, shown_key};
pub(crate) use returns::JobWait;
pub(crate) use turns::Line;

/// A key with this many jobs that wait for a retry starts only retries. Otherwise a key whose jobs all
/// fail would fill the memory for those, and stop the other keys.
const BACKING_OFF_MAX: u32 = 100;

/// The length from which a queue lets its key fall far behind others, or get far ahead.
const LONG_QUEUE: u64 = 16;

/// Names a key for as long as it exists.
pub(crate) type KeyId = u32;

/// The job that a key would start next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    pub(crate) key: KeyId,
    pub(crate) ordinal: u64,
    /// Whether the job has returned, as opposed to being queued.
    pub(crate) is_returned: bool,
}

/// The entry that a pool was offered for a [`Turn`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offered {
    pub(crate) port: u32,
    pub(crate) messages: u32,
    pub(crate) bytes: u64,
    /// Whether it is a chunk that completes no message.
    pub(crate) is_part: bool,
}

/// The state of an active job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It is on offer or at a worker, and has this many unacked messages.
    Running(u32),
    /// It is a held chunk that cannot run without later ones, and so must not hold those back.
    Part,
    /// It has returned, and has this place among the ready jobs of its key. That is 0 unless it is a
    /// retry that takes turns.
    Ready(u64),
}

#[derive(Debug)]
pub(crate) struct KeyQueues {
    /// The most jobs of a key that pools hold at once, unless it has an override.
    concurrency: u32,
    overrides: KeyOverrides,
    has_had_overrides: bool,
    /// The keys in the table that are paused.
    paused_keys: u64,
    /// The hashes of the keys that wait for a retry, and whose names have yet to be read.
    unnamed: OrderedSet<u32>,
    owners: Owners,
    /// The port of each pool that owns keys.
    pools: Vec<u32>,
    keys: KeyTable,
    turns: Turns,
    /// By the number of the pool.
    log_order: Vec<LogOrder>,
    rates: Option<Box<KeyRates>>,
    /// The active jobs.
    active: ByOrdinal<(KeyId, Phase)>,
    /// The key, the place and the ordinal of those that are ready.
    ready: OrderedMap<(KeyId, u64, u64), ()>,
    /// The place of the last retry that became ready.
    last_place: u64,
    delayed: Delayed,
    /// The keys in the table that have a delayed job.
    keys_backing_off: u64,
    /// Like [`BACKING_OFF_MAX`], for the jobs without a key.
    keyless_waiting_max: u32,
    has_keyless_wait: bool,
    overruns: Overruns,
    /// The total length of the queues, and how many of those jobs are known to be gone.
    queued: u64,
    stale: u64,
    /// The number of queues with at least [`LONG_QUEUE`] jobs.
    long_queues: u64,
    /// The keys below this id have yet to be [trimmed](KeyQueues::trim).
    untrimmed: KeyId,
}

impl KeyQueues {
    pub(crate) fn new(owners: Owners, concurrency: u32, rate: Option<Limits>) -> KeyQueues {
        KeyQueues {
            concurrency,
            overrides: KeyOverrides::default(),
            has_had_overrides: false,
            paused_keys: 0,
            unnamed: OrderedSet::new(),
            owners,
            pools: Vec::new(),
            keys: KeyTable::new(),
            turns: Turns::default(),
            log_order: Vec::new(),
            rates: rate.map(|it| Box::new(KeyRates::new(it, 0))),
            active: ByOrdinal::default(),
            ready: OrderedMap::new(),
            last_place: 0,
            delayed: Delayed::default(),
            keys_backing_off: 0,
            keyless_waiting_max: u32::MAX,
            has_keyless_wait: false,
            overruns: Overruns::default(),
            long_queues: 0,
            queued: 0,
            stale: 0,
            untrimmed: 0,
        }
    }

    pub(crate) fn set_keyless_waiting_max(&mut self, jobs: u32) {
        self.keyless_waiting_max = jobs.max(BACKING_OFF_MAX);
    }

    // Pools.

    pub(crate) fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Returns the ports of the pools, by the numbers that their lines have.
    pub(crate) fn pools(&self) -> &[u32] {
        &self.pools
    }

    /// Gives a pool its share of the keys. A key's limit counts the jobs of all pools, so a key can
    /// change its owner while jobs of it run.
    pub(crate) fn join(&mut self, port: u32, name: &str) -> Result<(), AssignError> {
        self.owners.join(port, name, &[])?;
        self.pools.push(port);
        self.reassign();
        Ok(())
    }

    pub(crate) fn leave(&mut self, port: u32) {
        if self.pools.contains(&port) {
            self.owners.leave(port);
            self.pools.retain(|&it| it != port);
            self.reassign();
        }
    }

    fn reassign(&mut self) {
        for id in Vec::from_iter(self.turns.all()) {
            self.turns.push(self.ring_of(id), id);
        }
    }

    #[inline]
    fn ring_of(&self, id: KeyId) -> Line {
        if self.pools.len() == 1 {
            return Line::Ring(0);
        }
        let key = &self.keys[id];
        let number = |port: u32| self.pools.iter().position(|&it| it == port);
        // The rest of a chunked message must go to the pool that has its start.
        let holder = key.last_pool.filter(|_| key.parts > 0).and_then(number);
        let owner = || {
            self.owners
                .owner(narrow_hash(key.hash).max(1))
                .and_then(number)
        };
        (holder.or_else(owner)).map_or(Line::Unowned, |it| Line::Ring(it as u32))
    }

    // Turns.

    /// Adds a job to the end of its key's queue. Returns the key if that has an earlier job.
    #[inline]
    pub(crate) fn push(&mut self, ordinal: u64, hash: u32) -> Option<KeyId> {
        let known = self.keys.for_new_job(hash);
        let id = known.unwrap_or_else(|| self.add_key(hash));
        let queue = &mut self.keys[id].queue;
        queue.push(ordinal);
        self.queued += 1;
        self.long_queues += u64::from(queue.len() == LONG_QUEUE);
        if queue.len() == 1 {
            self.update(id);
        }
        (known.is_some() || self.keys[id].backing_off > 0).then_some(id)
    }

    fn add_key(&mut self, hash: u32) -> KeyId {
        let id = self.keys.add(hash);
        let rate = match self.overrides.is_empty() {
            true => None,
            false => self.flag_override(id),
        };
        let key = &mut self.keys[id];
        (self.rates.iter_mut()).for_each(|it| it.add(id, key.hash, rate));
        if !self.delayed.is_empty() {
            key.backing_off = self.delayed.of(key.hash).count() as u32;
            self.keys_backing_off += u64::from(key.backing_off > 0);
        }
        id
    }

    /// Returns whether any key may start a job.
    #[inline]
    pub(crate) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Returns whether no key may start a job while the subscription delivers only retries.
    pub(crate) fn has_no_turn_but_held_back(&self) -> bool {
        let held_back = self.len_of(Line::HeldBack) as usize;
        self.turns.all().nth(held_back).is_none()
    }

    /// Returns whether a job without a key has had to wait for the retries of such jobs, since the
    /// last call.
    #[inline]
    pub(crate) fn take_keyless_wait(&mut self) -> bool {
        std::mem::take(&mut self.has_keyless_wait)
    }

    #[inline]
    pub(crate) fn len_of(&self, line: Line) -> u32 {
        self.turns.len_of(line)
    }

    /// Returns the turn of the key that follows the first `skipped` ones of a line.
    #[inline]
    pub(crate) fn turn(&self, line: Line, skipped: usize) -> Option<Turn> {
        let id = self.turns.iter(line).nth(skipped)?;
        Some(self.front_of(id).expect("a key in a line has a job"))
    }

    /// Passes over the queued job of a key, because the subscription delivers only those that have returned.
    pub(crate) fn hold_back(&mut self, id: KeyId) {
        match self.keys[id].retries {
            0 => self.turns.push(Line::HeldBack, id),
            _ => self.keys[id].is_turn_of_retry = true,
        }
    }

    /// Passes over all jobs of a key, until [`KeyQueues::end_pass_over`].
    pub(crate) fn pass_over(&mut self, id: KeyId) {
        self.turns.push(Line::HeldBack, id);
    }

    pub(crate) fn end_pass_over(&mut self, id: KeyId) {
        if self.turns.line_of(id) == Some(Line::HeldBack) {
            self.turns.push(self.ring_of(id), id);
        }
    }

    /// Returns whether a job has no key, and so no limit.
    #[inline]
    pub(crate) fn is_unlimited(&self, turn: Turn) -> bool {
        self.is_exempt(&self.keys[turn.key])
    }

    /// Returns whether a key with a limit may start a job.
    #[inline]
    pub(crate) fn has_limited_turn(&self) -> bool {
        (self.turns.all()).any(|it| !self.is_exempt(&self.keys[it]))
    }

    /// Returns the keys of [`Line::HeldBack`] to their rings.
    #[inline]
    pub(crate) fn end_hold(&mut self) {
        while let Some(turn) = self.turn(Line::HeldBack, 0) {
            self.turns.push(self.ring_of(turn.key), turn.key);
        }
    }

    /// Returns the job that a key may start, apart from its rate and its pause.
    #[inline(always)]
    fn next_job(&self, id: KeyId) -> Option<Turn> {
        let key = &self.keys[id];
        if !self.is_exempt(key)
            && (key.running >= self.concurrency_of(key)
                || self.keys.follows_wide_keys(key, &self.delayed))
        {
            return None;
        }
        self.front_of(id)
            .filter(|it| key.backing_off == 0 || !self.follows_delayed(it))
    }

    /// Returns whether a job has to wait for the delayed ones of its key.
    fn follows_delayed(&self, turn: &Turn) -> bool {
        let key = &self.keys[turn.key];
        match self.keeps_order(key) {
            true => !turn.is_returned || self.delayed.of(key.hash).next() < Some(turn.ordinal),
            false => !turn.is_returned && key.backing_off + key.retries >= self.retries_max(key),
        }
    }

    fn keeps_order(&self, key: &Key) -> bool {
        self.concurrency_of(key) == 1
    }

    /// Returns whether no limit applies to a key. The jobs without a key are one key like any other
    /// where order is promised.
    #[inline(always)]
    fn is_exempt(&self, key: &Key) -> bool {
        key.is_keyless() && self.concurrency > 1
    }

    /// Returns the number of jobs that may wait for a retry before a key starts only retries.
    fn retries_max(&self, key: &Key) -> u32 {
        match self.is_exempt(key) {
            true => self.keyless_waiting_max,
            false => BACKING_OFF_MAX,
        }
    }

    /// Returns the job that is first in a key's order, whether or not its limits let that start.
    #[inline(always)]
    fn front_of(&self, id: KeyId) -> Option<Turn> {
        let key = &self.keys[id];
        let returned = (key.ready > 0).then(|| self.next_ready(id)).flatten();
        Some(Turn {
            key: id,
            ordinal: returned.or(key.queue.front())?,
            is_returned: returned.is_some(),
        })
    }

    /// Returns the next of a key's ready jobs, unless it is the turn of a queued one.
    fn next_ready(&self, id: KeyId) -> Option<u64> {
        let key = &self.keys[id];
        // Running jobs may fail too, so near its cap a key takes no turns.
        let is_near_cap = key.backing_off + key.retries + key.running >= self.retries_max(key);
        let place = match key.ready > key.retries {
            true => u64::from(key.retries > 0 && key.is_turn_of_retry),
            false if key.is_turn_of_retry || key.queue.len() == 0 || is_near_cap => 1,
            false => return None,
        };
        Some(self.ready.first_from(&(id, place, 0))?.0.2)
    }

    /// Puts a key into a line or takes it out, after a change. Removes it if it needs no entry any more.
    fn update(&mut self, id: KeyId) {
        if let Some(rates) = self.rates.as_mut().filter(|_| self.keys[id].waiting() == 0) {
            rates.end_wait(id);
        }
        let turn = self.next_job(id).filter(|_| !self.is_withheld(id));
        match (turn, self.turns.line_of(id)) {
            (None, _) if self.is_exempt(&self.keys[id]) => {
                self.has_keyless_wait |= self.keys[id].queue.len() > 0;
                self.turns.remove(id);
            }
            (None, _) => {
                let key = &self.keys[id];
                if key.backing_off > 0 && self.needs_name(id, false) {
                    self.unnamed.insert(key.hash);
                }
                self.turns.remove(id);
            }
            (Some(_), None) => self.turns.push(self.ring_of(id), id),
            (Some(_), Some(Line::HeldBack)) if self.keys[id].ready > 0 => {
                self.turns.push(self.ring_of(id), id);
            }
            (Some(_), Some(_)) => {}
        }
        let key = &self.keys[id];
        let narrow = self.keys.narrow_key(key.hash);
        if key.may_leave() {
            self.rates.iter_mut().for_each(|it| it.retire(id, key.hash));
            self.keys_backing_off -= u64::from(key.backing_off > 0);
            self.paused_keys -= u64::from(key.is_paused);
            self.keys.remove(id);
        }
        if let Some(narrow) = narrow.filter(|&it| it != id) {
            self.update(narrow);
        }
    }

    // Active jobs.

    /// Records that the job of a turn is on offer, and ends that turn.
    #[inline]
    pub(crate) fn start(&mut self, turn: Turn, offered: Offered) {
        let (id, ordinal) = (turn.key, turn.ordinal);
        let was_retry = match turn.is_returned {
            true => matches!(self.deactivate(ordinal), Some((_, Phase::Ready(1..)))),
            false => {
                self.pop(id, false);
                false
            }
        };
        let phase = match offered.is_part {
            true => Phase::Part,
            false => Phase::Running(offered.messages),
        };
        self.activate(ordinal, id, phase);
        self.keys[id].last_pool = Some(offered.port);
        if let Some(rates) = self.rates_of(id) {
            match offered.is_part {
                true => rates.defer(id, offered.bytes),
                false => rates.debit(id, [offered.messages.into(), offered.bytes]),
            }
        }
        // The chunks of a message share one turn. A pool can hold only so many incomplete messages.
        self.keys[id].is_turn_of_retry = was_retry == offered.is_part;
        if !offered.is_part {
            self.turns.remove(id);
        }
        self.update(id);
    }

    /// Records that a pool no longer holds some messages of a job. With the last, the job is no
    /// longer active, unless [`KeyQueues::set_wait`] follows.
    #[inline]
    pub(crate) fn release(&mut self, ordinal: u64, messages: u64) {
        match self.deactivate(ordinal).expect("a held job is active") {
            (id, Phase::Running(held)) if messages < held.into() => {
                self.activate(ordinal, id, Phase::Running(held - messages as u32));
            }
            (id, _) => self.update(id),
        }
    }

    #[inline]
    fn activate(&mut self, ordinal: u64, id: KeyId, phase: Phase) {
        self.active.insert(ordinal, (id, phase));
        if let Phase::Ready(place) = phase {
            self.ready.insert((id, place, ordinal), ());
            self.keys[id].retries += u32::from(place > 0);
        }
        *self.count_of(id, phase) += 1;
    }

    #[inline]
    fn deactivate(&mut self, ordinal: u64) -> Option<(KeyId, Phase)> {
        let (id, phase) = self.active.remove(&ordinal)?;
        if let Phase::Ready(place) = phase {
            self.ready.remove_keeping_room(&(id, place, ordinal));
            self.keys[id].retries -= u32::from(place > 0);
        }
        *self.count_of(id, phase) -= 1;
        Some((id, phase))
    }

    #[inline]
    fn count_of(&mut self, id: KeyId, phase: Phase) -> &mut u32 {
        let key = &mut self.keys[id];
        match phase {
            Phase::Running(_) => &mut key.running,
            Phase::Part => &mut key.parts,
            Phase::Ready(_) => &mut key.ready,
        }
    }

    // Rates.

    /// Returns the rates, if they apply to this key.
    #[inline]
    fn rates_of(&mut self, id: KeyId) -> Option<&mut KeyRates> {
        let applies = self.rates.is_some() && !self.is_exempt(&self.keys[id]);
        self.rates.as_deref_mut().filter(|_| applies)
    }

    #[inline]
    fn throttled_until_ns(&self, id: KeyId) -> Option<u64> {
        self.rates.as_ref()?.throttled_until_ns(id)
    }

    /// Returns whether a key is paused, or waits for a token.
    #[inline]
    fn is_withheld(&self, id: KeyId) -> bool {
        self.keys[id].is_paused || self.throttled_until_ns(id).is_some()
    }

    /// Sets the time for the calls that follow, and ends the waits for tokens that are over.
    #[inline]
    pub(crate) fn advance(&mut self, now_ns: u64) {
        while let Some(id) = self.rates.as_mut().and_then(|it| it.pop_due(now_ns)) {
            self.update(id);
        }
    }

    /// Returns when [`KeyQueues::advance`] or [`KeyQueues::set_overruns`] next has work.
    #[inline]
    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        let token_ns = self.rates.as_ref().and_then(|it| it.next_due_ns());
        match self.overruns.look_ns() {
            None => token_ns,
            Some(look_ns) => Some(token_ns.map_or(look_ns, |it| it.min(look_ns))),
        }
    }

    /// Returns whether a key has a token for its turn. If not, it leaves its line until it has.
    #[inline]
    pub(crate) fn admit(&mut self, id: KeyId) -> bool {
        let is_admitted = self.rates_of(id).is_none_or(|it| it.admit(id));
        if !is_admitted {
            self.turns.remove(id);
        }
        is_admitted
    }

    /// Returns the messages and bytes of a held job that no worker has started to its key's buckets.
    pub(crate) fn refund(&mut self, ordinal: u64, [messages, bytes]: [u64; 2], now_ns: u64) {
        self.advance(now_ns);
        if let Some((id, phase @ (Phase::Running(_) | Phase::Part))) =
            self.active.get(&ordinal).copied()
            && let Some(rates) = self.rates_of(id)
        {
            rates.refund(id, [if phase == Phase::Part { 0 } else { messages }, bytes]);
            self.update(id);
        }
    }

    // Memory.

    /// Estimates the memory of the queues and keys.
    ///
    /// It leaves out a key for each active job, and the keys that have a delayed one. The limit on the
    /// tracking of such jobs bounds those, and they must not keep new jobs from being queued.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        let keys =
            (self.keys.len()).saturating_sub(self.active.len() as u64 + self.keys_backing_off);
        self.queued * ORDINAL_BYTES
            + keys * self.key_bytes()
            + self.log_order_bytes()
            + self.rates.as_ref().map_or(0, |it| it.resting().bytes())
    }

    /// Estimates the memory of the delayed jobs, and of the keys whose other jobs wait beside those.
    pub(crate) fn delayed_bytes(&self) -> u64 {
        self.delayed.bytes() + self.keys_backing_off * self.key_bytes()
    }

    #[inline]
    fn key_bytes(&self) -> u64 {
        KEY_BYTES + self.rates.as_ref().map_or(0, |_| RATE_BYTES)
    }

    /// Estimates the number of ordinals over which the keys' next jobs are spread, if many keys have a
    /// backlog. Turns take the same number of jobs from each, and so their fronts drift apart.
    #[inline]
    pub(crate) fn spread(&self) -> u64 {
        (512 * self.long_queues).min(2 * self.queued)
    }

    /// Frees the unused memory, if it is far more than `expected` jobs need.
    pub(crate) fn shrink(&mut self, expected: usize) {
        if self.active.capacity() / 4 > expected.max(self.active.len()) {
            self.active.shrink_to(expected);
        }
        self.ready.shrink(expected);
        if !self.has_turns() {
            self.log_order = Vec::new();
        }
        if self.keys.shrink(expected) {
            let end = self.keys.end() as usize;
            self.turns.truncate(end);
            self.rates.iter_mut().for_each(|it| it.truncate(end));
        }
    }
}
