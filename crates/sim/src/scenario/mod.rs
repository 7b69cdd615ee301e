//! The simulated systems. Each interprets the same steps in its own way.

pub(crate) mod general;
pub(crate) mod migration;
pub(crate) mod packs;
mod shards;
pub(crate) mod tails;
pub(crate) mod timing;

use pelton_broker::Now;

/// The time at which every run starts.
const START: Now = Now {
    mono_ns: 1_000_000_000,
    wall_ms: 1_700_000_000_000,
};

/// Maximum number of turns to wait for a reply or for the shards to become idle.
const ROUNDS_MAX: u32 = 10_000;

/// Advances the monotonic clock, and the wall clock with it.
fn advance(now: &mut Now, ns: u64) {
    now.wall_ms += (now.mono_ns + ns) / 1_000_000 - now.mono_ns / 1_000_000;
    now.mono_ns += ns;
}

/// Counters of a completed run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Entries accepted.
    pub entries: u64,
    /// Entries delivered.
    pub delivered: u64,
    /// Engine starts.
    pub lives: u64,
    /// Topics and subscriptions that were removed.
    pub removed: u64,
    /// Failed metadata writes.
    pub failed: u64,
    /// Requests queued behind a metadata write.
    pub waited: u64,
    /// Topic migrations.
    pub moves: u64,
    /// Packs written.
    pub packs: u64,
    /// Those of them that were made in place.
    pub packs_in_place: u64,
    /// Index pages read from packs.
    pub pages: u64,
    /// Entries that producers appended to a shared tail themselves.
    pub appended: u64,
    /// Changes between such entries and those from a ring.
    pub switches: u64,
    /// Entries taken under a read lease.
    pub leased: u64,
    /// Read leases that a consumer found revoked.
    pub revocations: u64,
    /// Entries taken under the leases of Shared consumers that take turns.
    pub taken_by_turn: u64,
    /// Entries taken under a lease that selects hashes.
    pub taken_by_key: u64,
    /// Entries taken under a lease with rate tokens.
    pub rated: u64,
    /// Entries taken under a lease that checks their times.
    pub timed: u64,
    /// Direct appends with sequence ids, to a topic that deduplicates.
    pub numbered: u64,
    /// Direct appends under a backlog quota.
    pub under_quota: u64,
    /// Direct appends with the id of an idempotent send.
    pub marked: u64,
    /// Entries that were receipted as duplicates.
    pub duplicates: u64,
    /// Expired entries that had to be removed from a subscription.
    pub expired: u64,
    /// Acked entries that were freed from the middle of a topic with a shared tail.
    pub freed: u64,
    /// Direct appends whose receipts came from a watermark.
    pub passed: u64,
    /// Direct appends to a mapped tail.
    pub mapped: u64,
    /// Direct appends that were above the watermark at a crash.
    pub unknown: u64,
    /// Entries that recovery took from a tail file.
    pub replayed: u64,
    /// Entries that their senders' frames have stored.
    pub spooled: u64,
    /// Times that a spool was begun again from its start.
    pub halves_reused: u64,
    /// Frames that were finished beside a closed tail.
    pub late_frames: u64,
    /// Writes to spools that have failed.
    pub spool_faults: u64,
    /// Writes to spools that a crash has interrupted.
    pub torn_frames: u64,
    /// Times that the shard has slept while an entry was left to its paused sender.
    pub left_to_paused: u64,
    /// Entries that recovery took from spools.
    pub replayed_frames: u64,
    /// Entries that a topic with a shared tail had after a restart.
    pub recovered: u64,
    /// Requests for a rewind or a redelivery, as the library sends them.
    pub rewinds: u64,
    /// Nacks of a stale delivery whose entry the consumer held again.
    pub stale_nacks: u64,
}

impl std::ops::AddAssign for Totals {
    fn add_assign(&mut self, other: Totals) {
        self.entries += other.entries;
        self.delivered += other.delivered;
        self.lives += other.lives;
        self.removed += other.removed;
        self.failed += other.failed;
        self.waited += other.waited;
        self.moves += other.moves;
        self.packs += other.packs;
        self.packs_in_place += other.packs_in_place;
        self.pages += other.pages;
        self.appended += other.appended;
        self.switches += other.switches;
        self.leased += other.leased;
        self.revocations += other.revocations;
        self.taken_by_turn += other.taken_by_turn;
        self.taken_by_key += other.taken_by_key;
        self.rated += other.rated;
        self.timed += other.timed;
        self.numbered += other.numbered;
        self.under_quota += other.under_quota;
        self.marked += other.marked;
        self.duplicates += other.duplicates;
        self.expired += other.expired;
        self.freed += other.freed;
        self.passed += other.passed;
        self.mapped += other.mapped;
        self.unknown += other.unknown;
        self.replayed += other.replayed;
        self.spooled += other.spooled;
        self.halves_reused += other.halves_reused;
        self.late_frames += other.late_frames;
        self.spool_faults += other.spool_faults;
        self.torn_frames += other.torn_frames;
        self.left_to_paused += other.left_to_paused;
        self.replayed_frames += other.replayed_frames;
        self.recovered += other.recovered;
        self.rewinds += other.rewinds;
        self.stale_nacks += other.stale_nacks;
    }
}
