//! The keys of a keyed pool: a queue of jobs for each, their limits, and whose turn it is.
//!
//! A job is *queued* until it is first offered. It then is *active* until it is acked or removed: a
//! pool holds it, or it has returned. A returned job goes before the queued ones of its key.
//!
//! A key that may start a job is in a [`Line`]. A pass offers the next job of the first key in a
//! pool's ring, and that key then goes to the end. Every change to a key is followed by
//! [`KeyQueues::update`], which puts it into a line or takes it out.
//!
//! This module knows neither the log nor the consumers.

mod by_ordinal;
mod ordinals;
mod overruns;
mod rates;
mod removal;
mod report;
mod table;
mod turns;

#[cfg(test)]
mod tests;

use pelton_flow::Limits;

use self::by_ordinal::ByOrdinal;
use self::ordinals::ORDINAL_BYTES;
use self::overruns::Overruns;
use self::rates::{KeyRates, RATE_BYTES};
use self::table::{KEY_BYTES, KeyTable};
use self::turns::Turns;
use crate::keys::hash::narrow_hash;
use crate::keys::order::Wait;
use crate::keys::tree::Tree;
use crate::keys::{AssignError, Owners};

pub(crate) use report::{KeyReport, KeyWait};
pub(crate) use turns::Line;

/// A key with this many jobs in backoff starts only retries. Otherwise a key whose jobs all fail
/// would turn its whole queue into active jobs, which take far more memory.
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
    Returned(Wait),
}

#[derive(Debug)]
pub(crate) struct KeyQueues {
    /// The most jobs of a key that pools hold at once.
    concurrency: u32,
    owners: Owners,
    /// The port of each pool that owns keys.
    pools: Vec<u32>,
    keys: KeyTable,
    turns: Turns,
    rates: Option<Box<KeyRates>>,
    /// The active jobs.
    active: ByOrdinal<(KeyId, Phase)>,
    /// Those of them that have returned.
    returned: Tree<(KeyId, Wait, u64)>,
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
            owners,
            pools: Vec::new(),
            keys: KeyTable::new(),
            turns: Turns::default(),
            rates: rate.map(|it| Box::new(KeyRates::new(it))),
            active: ByOrdinal::default(),
            returned: Tree::new(),
            overruns: Overruns::default(),
            long_queues: 0,
            queued: 0,
            stale: 0,
            untrimmed: 0,
        }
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
        self.owners.leave(port);
        self.pools.retain(|&it| it != port);
        self.reassign();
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

    /// Adds a job to the end of its key's queue. Returns the key if that existed before.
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
        known
    }

    fn add_key(&mut self, hash: u32) -> KeyId {
        let id = self.keys.add(hash);
        self.rates.iter_mut().for_each(|it| it.add(id));
        id
    }

    /// Returns whether any key may start a job.
    #[inline]
    pub(crate) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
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

    /// Moves a key from its line to the end of another.
    pub(crate) fn set_aside(&mut self, id: KeyId, line: Line) {
        self.turns.push(line, id);
    }

    /// Returns the keys of [`Line::HeldBack`] to their rings.
    #[inline]
    pub(crate) fn end_hold(&mut self) {
        while let Some(turn) = self.turn(Line::HeldBack, 0) {
            self.turns.push(self.ring_of(turn.key), turn.key);
        }
    }

    /// Returns the job that a key may start, apart from its rate.
    #[inline(always)]
    fn next_job(&self, id: KeyId) -> Option<Turn> {
        let key = &self.keys[id];
        let is_limited = !key.is_keyless();
        if is_limited && (key.running >= self.concurrency || self.keys.follows_wide_keys(key)) {
            return None;
        }
        let turn = self.front_of(id)?;
        if is_limited && key.backing_off > 0 {
            let returned = turn.is_returned.then_some(turn.ordinal);
            let must_wait = match self.concurrency {
                1 => returned.is_none_or(|it| it > self.first_returned(id, Wait::Delay)),
                _ => returned.is_none() && key.backing_off >= BACKING_OFF_MAX,
            };
            if must_wait {
                return None;
            }
        }
        Some(turn)
    }

    /// Returns the job that is first in a key's order, whether or not its limits let that start.
    #[inline(always)]
    fn front_of(&self, id: KeyId) -> Option<Turn> {
        let key = &self.keys[id];
        let returned = (key.ready > 0).then(|| self.first_returned(id, Wait::Replay));
        Some(Turn {
            key: id,
            ordinal: returned.or(key.queue.front())?,
            is_returned: returned.is_some(),
        })
    }

    /// Returns the oldest of a key's returned jobs in a state. There must be one.
    fn first_returned(&self, id: KeyId, wait: Wait) -> u64 {
        let first = self.returned.first_from((id, wait, 0));
        first.expect("the key counts such a job").0.2
    }

    /// Puts a key into a line or takes it out, after a change. Removes it if it has no job left.
    fn update(&mut self, id: KeyId) {
        let turn = self
            .next_job(id)
            .filter(|_| self.throttled_until_ns(id).is_none());
        match (turn, self.turns.line_of(id)) {
            (None, _) => self.turns.remove(id),
            (Some(_), None)
            | (
                Some(Turn {
                    is_returned: true, ..
                }),
                Some(Line::HeldBack),
            ) => {
                self.turns.push(self.ring_of(id), id);
            }
            (Some(_), Some(_)) => {}
        }
        let narrow = self.keys.narrow_key(self.keys[id].hash);
        if self.keys[id].is_idle() && self.rates.as_mut().is_none_or(|it| it.retire(id)) {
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
        match turn.is_returned {
            true => _ = self.deactivate(ordinal),
            false => self.pop(id, false),
        }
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

    /// Sets what a job that has returned waits for, or with `None` removes it.
    pub(crate) fn set_wait(&mut self, ordinal: u64, hash: u32, wait: Option<Wait>) {
        let mut known = self.deactivate(ordinal).map(|it| it.0);
        if let Some(wait) = wait {
            known = known.or_else(|| self.keys.for_known_job(hash));
            let id = *known.get_or_insert_with(|| self.add_key(hash));
            self.activate(ordinal, id, Phase::Returned(wait));
        }
        known.into_iter().for_each(|it| self.update(it));
    }

    /// Adds a job that has returned from earlier consumers. Such jobs must be added oldest first.
    pub(crate) fn adopt(&mut self, ordinal: u64, hash: u32, wait: Wait) {
        let id = (self.keys.for_new_job(hash)).unwrap_or_else(|| self.add_key(hash));
        self.activate(ordinal, id, Phase::Returned(wait));
        self.update(id);
    }

    #[inline]
    fn activate(&mut self, ordinal: u64, id: KeyId, phase: Phase) {
        self.active.insert(ordinal, (id, phase));
        if let Phase::Returned(wait) = phase {
            self.returned.insert((id, wait, ordinal), ());
        }
        *self.count_of(id, phase) += 1;
    }

    #[inline]
    fn deactivate(&mut self, ordinal: u64) -> Option<(KeyId, Phase)> {
        let (id, phase) = self.active.remove(&ordinal)?;
        if let Phase::Returned(wait) = phase {
            self.returned.remove((id, wait, ordinal));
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
            Phase::Returned(Wait::Replay) => &mut key.ready,
            Phase::Returned(Wait::Delay) => &mut key.backing_off,
        }
    }

    // Rates.

    /// Returns the rates, if they apply to this key.
    #[inline]
    fn rates_of(&mut self, id: KeyId) -> Option<&mut KeyRates> {
        (self.rates.as_deref_mut()).filter(|_| !self.keys[id].is_keyless())
    }

    #[inline]
    fn throttled_until_ns(&self, id: KeyId) -> Option<u64> {
        self.rates.as_ref()?.throttled_until_ns(id)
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
    /// It leaves out a key for each active job. The limit on the tracking of such jobs bounds
    /// those, and keys that only wait for a retry must not keep new jobs from being queued.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        let key_bytes = KEY_BYTES + self.rates.as_ref().map_or(0, |_| RATE_BYTES);
        self.queued * ORDINAL_BYTES
            + self.keys.len().saturating_sub(self.active.len() as u64) * key_bytes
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
        self.returned.shrink(expected);
        if self.keys.shrink(expected) {
            let end = self.keys.end() as usize;
            self.turns.truncate(end);
            self.rates.iter_mut().for_each(|it| it.truncate(end));
        }
    }
}
