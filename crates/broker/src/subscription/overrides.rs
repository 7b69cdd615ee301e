//! The overrides of a subscription's keys: their checks, their memory, and the ends of their pauses.
//!
//! The table has what is stored. The end of a pause writes nothing, because the stored time says the same.
//! An override that this leaves empty is *spent*, and is removed with the next change of any key.

use pelton_ordered::OrderedSet;

use super::deliveries::{ALL, Exit};
use super::{SubInfo, Subscription};
use crate::api::{
    KeyChange, KeyOverride, KeyOverrides, KeyRecord, NS_PER_MS, Now, Pause, RequestError,
};
use crate::context::Ctx;
use crate::keys::{shown_key, stored_hash};
use crate::metadata::Write;
use crate::scheduler::WALL_CLOCK_POLL_MS;
use crate::tracking::Charge;

/// The most pauses that one turn ends, and the most spent overrides that one change removes.
const STEP_KEYS_MAX: usize = 32;

/// The new override of each of some hashes.
pub(super) type Plan = Vec<(u32, Option<KeyOverride>)>;

#[derive(Debug, Default)]
pub(crate) struct Overrides {
    table: KeyOverrides,
    /// The end and the hash of each pause that has an end.
    ends: OrderedSet<(u64, u32)>,
    spent: OrderedSet<u32>,
    /// The bytes that the shard has been charged.
    charged: u64,
}

impl Overrides {
    pub(super) fn table(&self) -> &KeyOverrides {
        &self.table
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.table.bytes()
    }

    /// Returns whether any key has a limit or a pause of its own.
    pub(super) fn has_any(&self) -> bool {
        self.table.iter().any(|it| !it.1.is_empty())
    }

    /// Takes over stored overrides, even beyond the limit on their memory. There must be none yet.
    pub(super) fn restore(&mut self, table: &KeyOverrides, cx: &mut Ctx) {
        table.iter().for_each(|(hash, it)| self.index(hash, it));
        self.table = table.clone();
        self.charge(self.bytes(), cx);
    }

    fn index(&mut self, hash: u32, new: &KeyOverride) {
        if let Some(end_ms) = Pause::ending_at(new.paused_until_ms).until_ms() {
            self.ends.insert((end_ms, hash));
        } else if new.is_empty() {
            self.spent.insert(hash);
        }
    }

    fn set(&mut self, hash: u32, new: Option<KeyOverride>, cx: &mut Ctx) {
        if let Some(old) = self.table.get(hash) {
            self.ends.remove(&(old.paused_until_ms, hash));
            self.spent.remove(&hash);
        }
        new.iter().for_each(|it| self.index(hash, it));
        self.table.set(hash, new);
        self.charge(self.bytes(), cx);
    }

    /// Replaces what the shard is charged.
    pub(super) fn charge(&mut self, bytes: u64, cx: &mut Ctx) {
        let [old, new] =
            [std::mem::replace(&mut self.charged, bytes), bytes].map(|overrides| Charge {
                overrides,
                ..Charge::default()
            });
        cx.replace_charge(old, new);
    }

    /// Checks a change, and returns its result. Removing a limit or a pause is always possible.
    pub(super) fn plan(
        &self,
        (key, change): (&[u8], KeyChange),
        sub: &SubInfo,
        is_obeyed: bool,
        cx: &Ctx,
    ) -> Result<Plan, RequestError> {
        if let Some(why) = change.fault(key) {
            return Err(RequestError::InvalidOverride { why });
        }
        let (hash, now_ms) = (stored_hash(key), cx.now.wall_ms);
        let alone = KeyOverride::of(key).with(change, now_ms);
        if !alone.is_empty() {
            Overrides::check_upgraded(sub, cx)?;
        }
        if !alone.is_empty() && !is_obeyed {
            return Err(sub.not_possible(
                "has consumers that are not keyed pools, and only those obey the limits and pauses of keys",
            ));
        }
        let (used, limit) = cx.tracking.overrides();
        let new = match self.table.get(hash).filter(|it| !it.is_empty()) {
            Some(old) if *old.key == *key => old.clone().with(change, now_ms),
            Some(_) if alone.is_empty() => return Ok(Plan::new()),
            Some(other) => {
                let other = shown_key(&other.key);
                return Err(RequestError::KeyCollision { other });
            }
            None if !alone.is_empty() && self.spent.is_empty() && used + alone.bytes() > limit => {
                return Err(RequestError::OverridesFull { limit });
            }
            None => alone,
        };
        let spent = self
            .spent
            .iter()
            .filter(|&&it| it != hash)
            .take(STEP_KEYS_MAX);
        let own = (hash, Some(new).filter(|it| !it.is_empty()));
        Ok(spent.map(|&it| (it, None)).chain([own]).collect())
    }

    /// A node of version 0.7.0 cannot open a shard that has overrides, and would never end a pause.
    pub(crate) fn check_upgraded(sub: &SubInfo, cx: &Ctx) -> Result<(), RequestError> {
        let why = "takes no override of a key, and no pause with an end, until all nodes of the cluster are upgraded";
        (cx.log.writes_format_6().then_some(())).ok_or_else(|| sub.not_possible(why))
    }

    /// Returns whether a plan changes anything.
    pub(crate) fn differs(&self, plan: &Plan) -> bool {
        plan.iter()
            .any(|(hash, new)| self.table.get(*hash) != new.as_ref())
    }

    pub(crate) fn writes(plan: &Plan, sub: &SubInfo) -> Vec<Write> {
        let write = |(hash, new): &(u32, Option<KeyOverride>)| {
            let value = new.as_ref().map(|it| KeyRecord::encode(sub.key.0, it));
            (KeyRecord::key(&sub.topic.name, &sub.name, *hash), value)
        };
        plan.iter().map(write).collect()
    }

    pub(crate) fn record_keys(&self, sub: &SubInfo) -> Vec<String> {
        let key = |(hash, _)| KeyRecord::key(&sub.topic.name, &sub.name, hash);
        self.table.iter().map(key).collect()
    }

    /// Returns the overrides of some keys whose pauses are over, without those.
    pub(super) fn resumed(&self, now_ms: u64) -> Plan {
        let over = self.ends.range(..=(now_ms, u32::MAX)).take(STEP_KEYS_MAX);
        let resume = |it: &KeyOverride| it.clone().with(KeyChange::Pause(Pause::Off), now_ms);
        over.map(|&(_, hash)| (hash, self.table.get(hash).map(resume)))
            .collect()
    }

    /// Returns when to look for the end of a key's pause or of the subscription's `own`.
    #[inline]
    pub(super) fn next_end_ns(&self, own: Pause, now: Now) -> Option<u64> {
        let end_ms = crate::api::earlier(self.ends.first().map(|it| it.0), own.until_ms())?;
        let left_ns = end_ms.saturating_sub(now.wall_ms).saturating_mul(NS_PER_MS);
        // The wall clock can step. This is a multiple of the interval, so that asking again does not postpone it.
        let look_ns = (now.mono_ns + 1).next_multiple_of(WALL_CLOCK_POLL_MS * NS_PER_MS);
        Some(now.mono_ns.saturating_add(left_ns.max(1)).min(look_ns))
    }
}

impl Subscription {
    pub(crate) fn overrides(&self) -> &Overrides {
        &self.overrides
    }

    pub(crate) fn change_overrides(&mut self, plan: Plan, cx: &mut Ctx) {
        for (hash, new) in plan {
            if self.overrides.table.get(hash) == new.as_ref() {
                continue;
            }
            // The key's jobs that are on offer were admitted under its old limits. All offers return, because
            // the later jobs of another key would overtake those of its jobs that did.
            if (self.selector.keyed_pool()).is_some_and(|it| it.queues.has_held_job(hash)) {
                self.take_back(ALL, None, Exit::Stay, cx);
            }
            self.overrides.set(hash, new, cx);
            if let Some(pool) = self.selector.keyed_pool_mut() {
                (pool.queues).change_override(&self.overrides.table, hash, cx.now.mono_ns);
            }
        }
        self.arm_timer(cx);
        self.schedule(cx);
    }
}
