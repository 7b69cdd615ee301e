//! A topic: its producers, the entries it keeps, and the list of its subscriptions.
//!
//! Each file defines a part together with the `Topic` methods that drive it.

mod backlog;
mod export;
mod limits;
mod observe;
mod producers;
mod publishing;
mod shares;
mod shrink;
mod table;
mod tail;
mod time_index;

use std::collections::BTreeSet;
use std::sync::Arc;

use pelton_ordered::OrderedMap;
use pelton_storage::{CursorState, Durability, Log, SubKey, TopicKey};

use self::backlog::expiry::Expiry;
use self::backlog::quota::Quota;
use self::backlog::retention::Retained;
use self::backlog::unclaimed::Unclaimed;
use self::export::Export;
use self::limits::Counts;
use self::observe::load::Load;
use self::observe::write_stats::WriteStats;
use self::producers::ids::Ids;
use self::producers::names::Names;
use self::producers::refusals::RefusedSequences;
use self::producers::turns::Turns;
use self::publishing::access::Access;
use self::tail::slot::Tail;
use self::time_index::TimeIndex;
use crate::api::{
    Effect, FoundTopic, InitialPosition, LetterSource, Now, Policy, RequestError,
    SubscriptionSettings, TopicRecord,
};
use crate::context::{Ctx, Serials};
use crate::ids::SubId;
use crate::subscription::{Start, SubInfo, Subscription, Subscriptions, TopicInfo};

pub use observe::load::{HotTopic, TopicLoad};
pub(crate) use producers::producer::Producer;
pub(crate) use producers::turns::Room;
pub(crate) use publishing::access::Admit;
pub(crate) use publishing::atomic::Unaccepted;
pub(crate) use publishing::publish::Producers;
pub(crate) use shrink::Shrinker;
pub(crate) use table::Topics;

/// A record with up to this many subscriptions is always written whole. It costs less than the commit.
const UNAMENDED_SUBS_MAX: usize = 128;

/// One topic. Its subscriptions always share its policy, format check and timing flag.
#[derive(Debug)]
pub(crate) struct Topic {
    info: TopicInfo,
    key: TopicKey,
    policy: Arc<Policy>,
    /// False while the topic uses the default policy, which is not stored.
    has_own_policy: bool,
    /// The fields of the policy that the program has changed.
    overridden: BTreeSet<String>,
    is_partition: bool,
    /// See [`TopicRecord::letters_of`].
    pub(crate) letters_of: Option<Box<LetterSource>>,
    /// See [`TopicRecord::amendments`]. Failed writes and moves leave gaps in the numbers.
    amendments: u32,
    subs: Vec<SubId>,
    counts: Counts,
    /// Where in `subs` one that needs the oldest entry was last found.
    holder: u32,
    entries: Appends,
    /// Whether a producer of the library has been opened in this run.
    has_library_producer: bool,
    /// The entries that a durable topic has had since its last pause, up to the largest number.
    busy_entries: u8,
    tail: Option<Box<Tail>>,
    gate: Gate,
    access: Access,
    names: Names,
    ids: Ids,
    /// Present once an entry or the policy has a time limit.
    expiry: Option<Box<Expiry>>,
    retained: Retained,
    unclaimed: Unclaimed,
    quota: Quota,
    load: Load,
    write_stats: WriteStats,
}

/// The topic's own state about appended entries, beside the log's index.
#[derive(Debug, Default)]
struct Appends {
    /// Messages appended in this run, plus those recovered.
    messages: u64,
    /// True if a publish in this turn has queued a wake-up.
    wake_queued: bool,
    /// The end of the log when the [`Shrinker`] last visited the topic.
    end_at_last_round: u64,
    /// Created by the first seek by publish time.
    time_index: Option<Box<TimeIndex>>,
}

/// The conditions that can stop a publish.
#[derive(Debug, Default)]
struct Gate {
    /// Whether too many of its dead letters were unread when it last looked.
    has_unread_letters: bool,
    /// True if any check is needed, so that a plain publish tests one flag.
    needs_checks: bool,
    terminated: bool,
    export: Option<Export>,
    refused: RefusedSequences,
    /// Present once an entry has had to wait for room.
    turns: Option<Box<Turns>>,
}

impl Topic {
    fn new(info: TopicInfo, key: TopicKey, policy: Arc<Policy>) -> Self {
        let mut topic = Self {
            unclaimed: Unclaimed::new(info.durability),
            info,
            key,
            policy,
            has_own_policy: false,
            overridden: BTreeSet::new(),
            is_partition: false,
            letters_of: None,
            amendments: 0,
            subs: Vec::new(),
            counts: Counts::default(),
            holder: 0,
            entries: Appends::default(),
            has_library_producer: false,
            busy_entries: 0,
            tail: None,
            gate: Gate::default(),
            access: Access::default(),
            names: Names::default(),
            ids: Ids::default(),
            expiry: None,
            retained: Retained::default(),
            quota: Quota::default(),
            load: Load::default(),
            write_stats: WriteStats::default(),
        };
        topic.update_gate();
        topic
    }

    pub(crate) fn info(&self) -> &TopicInfo {
        &self.info
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.policy
    }

    pub(crate) fn overridden(&self) -> &BTreeSet<String> {
        &self.overridden
    }

    pub(crate) fn set_partition(&mut self, is_partition: bool) {
        self.is_partition = is_partition;
    }

    pub(crate) fn subs(&self) -> &[SubId] {
        &self.subs
    }

    #[inline]
    pub(crate) fn messages(&self) -> u64 {
        self.entries.messages
    }

    #[inline]
    pub(crate) fn is_stored(&self) -> bool {
        self.info.durability.is_stored()
    }

    fn is_empty(&self, log: &Log) -> bool {
        log.first(self.info.slot) == log.end(self.info.slot)
    }

    pub(crate) fn is_terminated(&self) -> bool {
        self.gate.terminated
    }

    pub(crate) fn time_index(&mut self) -> &mut TimeIndex {
        self.entries.time_index.get_or_insert_default()
    }

    pub(crate) fn subs_in<'a>(
        &self,
        subs: &'a Subscriptions,
    ) -> impl Iterator<Item = &'a Subscription> {
        self.subs.iter().map(|&id| &subs[id])
    }

    pub(crate) fn find_sub(&self, name: &str, subs: &Subscriptions) -> Option<SubId> {
        subs.named(self.info.id, name)
    }

    /// Must be called whenever one of the conditions changes.
    fn update_gate(&mut self) {
        let restrictions = self.policy.restrictions();
        self.gate.needs_checks = self.gate.terminated
            || self.gate.has_unread_letters
            || self.access.has_blocked()
            || self.is_frozen()
            || self.has_line()
            || self.unclaimed.is_active()
            || restrictions.deduplicates
            || restrictions.has_quota;
    }

    /// Restores the stored settings and subscriptions.
    pub(crate) fn restore(
        &mut self,
        record: &TopicRecord,
        cursors: &OrderedMap<(TopicKey, SubKey), &CursorState>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let first = cx.log.first(self.info.slot);
        self.entries.messages = cx.log.backlog_messages(self.info.slot, first);
        self.gate.terminated = record.terminated;
        if let Some(settings) = record.own_policy() {
            self.policy = Arc::new(settings);
            self.has_own_policy = true;
        }
        (self.overridden, self.is_partition) = (record.overridden_fields(), record.is_partition);
        self.amendments = record.amendments;
        self.letters_of = record.letters_of.clone().map(Box::new);
        self.set_created(record.created_ms);
        self.names.restore(record, self.info.slot, &mut cx.log);
        self.access = Access::with_epoch(record.topic_epoch);
        self.update_gate();
        for stored in &record.subscriptions {
            let (key, messages) = (SubKey(stored.key), self.messages());
            let sub = self.insert_sub(&stored.name, key, true, first, subs, cx.now);
            sub.restore(stored, cursors.get(&(self.key, key)).copied(), messages, cx);
        }
        self.recheck_entries(subs, cx);
    }

    pub(crate) fn record(&self, shard: u32, subs: &Subscriptions) -> TopicRecord {
        let durable = self.subs_in(subs).filter(|sub| sub.info().durable);
        let mut record = TopicRecord {
            created_ms: self.write_stats.created_ms(),
            is_partition: self.is_partition,
            amendments: self.amendments,
            terminated: self.gate.terminated,
            letters_of: self.letters_of.as_deref().cloned(),
            topic_epoch: self.access.epoch(),
            subscriptions: durable.map(Subscription::record).collect(),
            ..TopicRecord::new(&self.info.name, self.key, shard, self.info.durability)
        };
        if self.has_own_policy {
            record.set_policy(&self.policy);
        }
        if self.names.had_limits() {
            record.set_forgets_names();
        }
        record.set_overridden(&self.overridden);
        record
    }

    /// Takes the number for an amendment, unless the whole record should be written. That takes as
    /// many amendments as there are subscriptions, so the cost per change is constant.
    pub(crate) fn next_amendment(&mut self, subs: &Subscriptions) -> Option<u32> {
        let durable = self.subs_in(subs).filter(|sub| sub.info().durable);
        let is_large = durable.take(UNAMENDED_SUBS_MAX + 1).count() > UNAMENDED_SUBS_MAX;
        (is_large && (self.amendments as usize) < self.subs.len()).then(|| {
            self.amendments += 1;
            self.amendments - 1
        })
    }

    pub(crate) fn clear_amendments(&mut self) {
        self.amendments = 0;
    }

    pub(crate) fn set_policy(
        &mut self,
        settings: Arc<Policy>,
        overridden: BTreeSet<String>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.policy = settings;
        self.overridden = overridden;
        self.has_own_policy = true;
        self.update_gate();
        for &id in &self.subs {
            subs[id].set_policy(Arc::clone(&self.policy), cx);
        }
        self.recheck_entries(subs, cx);
    }

    /// Applies expiry, retention, the quota and the limits on producer names and ids again.
    fn recheck_entries(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.rebuild_expiry(subs, cx);
        self.schedule_trim(cx);
        self.recheck_quota(subs, cx);
        self.apply_name_limits(cx);
        self.apply_id_window(cx);
    }

    /// Must follow every change of the retention, or of the subscriptions that keep entries.
    fn review_unclaimed(&mut self, subs: &Subscriptions, cx: &mut Ctx) {
        let has_keeper = self.subs_in(subs).any(Subscription::is_keeper);
        (self.unclaimed).review((&self.info, &self.policy), has_keeper, cx);
        self.update_gate();
    }

    fn insert_sub<'a>(
        &mut self,
        name: &str,
        key: SubKey,
        durable: bool,
        floor: u64,
        subs: &'a mut Subscriptions,
        now: Now,
    ) -> &'a mut Subscription {
        let info = SubInfo {
            id: subs.next_id(),
            name: name.into(),
            key,
            durable,
            topic: self.info.clone(),
        };
        self.subs.push(info.id);
        self.count_sub(&info, 1);
        let sub = Subscription::new(info, Arc::clone(&self.policy), floor, now.mono_ns);
        subs.insert(sub)
    }

    pub(crate) fn create_sub(
        &mut self,
        new: &NewSub<'_>,
        serials: Serials,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> SubId {
        let floor = match self.info.durability {
            Durability::NonPersistent => cx.log.end(self.info.slot),
            _ if new.takes_unclaimed && self.unclaimed.is_active() => {
                self.unclaimed.follow(&self.subs, subs);
                let first = self.unclaimed.first(&self.info, &cx.log);
                first.min(self.initial_ordinal(new.initial, &cx.log))
            }
            _ => self.initial_ordinal(new.initial, &cx.log),
        };
        let sub = self.insert_sub(new.name, new.key, new.durable, floor, subs, cx.now);
        sub.open(self.messages(), serials, &mut cx.log);
        sub.update_pause(cx);
        let id = sub.info().id;
        if new.durable || self.unclaimed.is_active() {
            // It may start after unclaimed entries, which are then unneeded.
            self.on_released(subs, cx);
        }
        self.on_cursor_placed(id, subs, cx);
        id
    }

    /// Accounts for entries that a new or moved cursor has turned into backlog again.
    fn on_cursor_placed(&mut self, id: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        // Quotas ignore readers, so those need not close the shared tail.
        if subs[id].info().durable {
            self.recheck_quota(subs, cx);
        }
        if self.expiry.is_some() {
            self.rebuild_expiry(subs, cx);
        }
    }

    pub(crate) fn delete_sub(&mut self, id: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.load.keep_deliveries(&subs[id]);
        self.subs.retain(|&other| other != id);
        self.count_sub(subs[id].info(), -1);
        if subs[id].is_continuous() {
            self.subs.iter().for_each(|&it| subs[it].forget_view());
        }
        // Deleting a durable subscription discards its backlog. The view is nobody's backlog.
        match subs[id].info() {
            info if info.is_compaction() => {}
            info if info.durable => self.unclaimed.discard(cx.log.end(self.info.slot)),
            _ => self.unclaimed.pass(subs[id].passed_end()),
        }
        subs.delete(id, cx);
        self.review_unclaimed(subs, cx);
        self.on_released(subs, cx);
    }

    pub(crate) fn move_cursor(
        &mut self,
        id: SubId,
        start: Start,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.unclaimed.pass(subs[id].passed_end());
        subs[id].move_cursor(start, self.messages(), cx);
        self.skip_compacted(id, subs, cx);
        self.on_cursor_placed(id, subs, cx);
        self.schedule_trim(cx);
        self.notify_if_ended(&subs[id], cx);
    }

    /// Returns where a new subscription starts. Only an explicit position or time reaches the acked
    /// tail.
    pub(crate) fn initial_ordinal(&self, initial: InitialPosition, log: &Log) -> u64 {
        let start = Start::resolve(log, self.info.slot, &initial.into()).ordinal();
        match initial {
            InitialPosition::Earliest => start.max(self.retained.recently_acked_end()),
            _ => start,
        }
    }

    /// Handles the publishes of this turn.
    #[inline(always)]
    pub(crate) fn wake(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.entries.wake_queued = false;
        if self.has_open_tail() {
            self.reconcile_tail(subs, cx);
        } else {
            self.schedule_subs(subs, cx);
        }
    }

    /// Schedules a pass for every subscription that does not take new entries itself.
    #[inline(always)]
    fn schedule_subs(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        for &id in &self.subs {
            let sub = &mut subs[id];
            if !sub.is_leased() {
                sub.schedule(cx);
            }
        }
        if self.subs.is_empty() {
            // Otherwise the passes and their acks do this.
            self.mark_active(cx);
            self.schedule_trim(cx);
        }
    }

    /// Handles entries that a commit has made durable.
    pub(crate) fn on_committed(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let last_ms = self.write_stats.written_ms();
        let entries = self.sample_commit(None, subs, cx);
        self.on_entries_ready(subs, cx);
        self.count_towards_tail((entries, last_ms), subs, cx);
    }

    /// Handles entries that became durable or were read.
    pub(crate) fn on_entries_ready(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.schedule_subs(subs, cx);
        if self.has_open_tail() {
            self.reconcile_tail(subs, cx);
        } else if self.tail.is_some() {
            self.open_mapped_tail_if_due(subs, cx);
        }
        self.trim_if_acked(subs, cx);
    }

    /// Schedules a trim for entries that were acked or skipped before they were written.
    pub(crate) fn trim_if_acked(&mut self, subs: &Subscriptions, cx: &mut Ctx) {
        let first = cx.log.first(self.info.slot);
        if self.subs_in(subs).all(|sub| sub.floor() > first) {
            self.schedule_trim(cx);
        }
    }

    /// Refuses all further publishes, and notifies consumers and producers.
    pub(crate) fn terminate(&mut self, producers: &Producers, subs: &Subscriptions, cx: &mut Ctx) {
        if std::mem::replace(&mut self.gate.terminated, true) {
            return;
        }
        self.update_gate();
        self.subs_in(subs).for_each(|sub| sub.notify_if_drained(cx));
        cx.effects.extend(
            producers
                .of(self.info.id)
                .map(|producer| Effect::Terminated { producer }),
        );
        let topic = self.info.name.to_string();
        self.access
            .refuse_waiting(&RequestError::Terminated { topic }, cx);
    }

    #[inline]
    pub(crate) fn notify_if_ended(&self, sub: &Subscription, cx: &mut Ctx) {
        if self.gate.terminated {
            sub.notify_if_drained(cx);
        }
    }

    fn check_open(&self) -> Result<(), RequestError> {
        if self.gate.terminated {
            let topic = self.info.name.to_string();
            return Err(RequestError::Terminated { topic });
        }
        Ok(())
    }

    /// Counts the producers and consumers that prevent deletion.
    pub(crate) fn users(&self, subs: &Subscriptions) -> usize {
        self.access.users()
            + self
                .subs_in(subs)
                .map(|sub| sub.ports().len())
                .sum::<usize>()
    }

    pub(crate) fn describe(&self, subs: &Subscriptions, cx: &Ctx) -> FoundTopic {
        let durable = self.subs_in(subs).filter(|sub| sub.info().durable);
        let mut subscription_settings = SubscriptionSettings::default();
        for sub in self.subs_in(subs) {
            sub.describe_settings(&mut subscription_settings);
        }
        FoundTopic {
            id: self.info.id,
            name: self.info.name.to_string(),
            is_partition: self.is_partition,
            amendments: self.amendments,
            durability: self.info.durability,
            policy: self.policy().clone(),
            age_quota: self.policy.age_quota,
            overridden: self.overridden.clone(),
            subscriptions: durable.map(|sub| sub.info().name.to_string()).collect(),
            subscription_settings,
            counted_subscriptions: self.counts.subscriptions(),
            last: cx
                .log
                .position_before(self.info.slot, cx.log.end(self.info.slot)),
            last_durable: (cx.log)
                .position_before(self.info.slot, cx.log.ready_end(self.info.slot)),
            epoch: self.access.epoch(),
            times: self.times(subs, &cx.log),
        }
    }

    pub(crate) fn has_pending_seek(&self, subs: &Subscriptions) -> bool {
        self.subs_in(subs).any(|it| it.seeks().is_pending())
    }
}

/// A subscription to create.
#[derive(Debug)]
pub(crate) struct NewSub<'a> {
    pub(crate) name: &'a str,
    pub(crate) key: SubKey,
    pub(crate) initial: InitialPosition,
    /// See [`Subscribe::takes_unclaimed`](crate::Subscribe::takes_unclaimed).
    pub(crate) takes_unclaimed: bool,
    pub(crate) durable: bool,
}

impl<'a> NewSub<'a> {
    /// Returns a durable subscription that starts at the first entry.
    pub(crate) fn earliest(name: &'a str, key: SubKey) -> Self {
        Self {
            name,
            key,
            initial: InitialPosition::Earliest,
            takes_unclaimed: false,
            durable: true,
        }
    }
}
