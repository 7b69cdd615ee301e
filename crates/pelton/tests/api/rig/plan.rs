//! What a preset draws for a seed: the engine, its topics and subscriptions, and the steps.

use std::time::Duration;

use pelton::SubscriptionKind::{self, Exclusive, KeyShared, Shared};
use pelton::policy::{BacklogPolicy, DispatchRate, IdWindow};
use pelton::{DeadLetter, Durability, Policy};
use pelton_shard::broker::update;

use super::dice::ms;
use super::step::{Ending, Fate, Form, Settle, Step};

/// The most messages in a batch.
pub(super) const BATCH_MAX: u32 = 3;
/// Stands for the key that jobs without one share. No message has it, and atomic writes use the highest.
const KEYLESS: u32 = u32::MAX - 1;
const AMPLE_BYTES: usize = 128 << 20;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) shards: usize,
    /// The memory of each shard for backlogs, and within that for unacked entries and for ids.
    pub(super) memory_bytes: usize,
    pub(super) tracking_bytes: usize,
    pub(super) id_bytes: usize,
    pub(super) segment_bytes: usize,
    /// The `entry_bytes_max` of every second run. No entry may be close to that size.
    pub(super) lowered_entry_bytes: Option<u32>,
    pub(super) is_prepared: bool,
    pub(super) is_mapped: bool,
    /// The engine's limit in messages per second, or 0.
    pub(super) engine_rate: i64,
    pub(super) topics: Vec<TopicPlan>,
    pub(super) subs: Vec<SubPlan>,
    /// The steps of a round: `first_steps`, a random number of `steps` by weight, and `last_steps`.
    pub(super) first_steps: Vec<Step>,
    pub(super) steps: Vec<(usize, Step)>,
    pub(super) steps_max: usize,
    pub(super) last_steps: Vec<Step>,
    /// How each round but the last ends.
    pub(super) endings: Vec<Ending>,
    /// The messages that are sent before the first round.
    pub(super) backlog: usize,
    /// The one among them that kills the process.
    pub(super) killer: Option<usize>,
    pub(super) forms: &'static [(usize, Form)],
    pub(super) fates: &'static [(usize, Fate)],
    pub(super) sizes: Vec<usize>,
    pub(super) keys: usize,
    /// The unit of delays and extensions. They last for 0.5, 1.5 or 2.5 ticks.
    pub(super) tick: Duration,
    /// A time in which the engine does everything that needs no timer.
    pub(super) slack: Duration,
    /// Whether nothing can hold the engine up for longer than `slack`, and sends and writes are
    /// awaited. The history then knows the state of almost every job.
    pub(super) is_exact: bool,
    /// Whether each restart reads the backlogs of all subscriptions.
    pub(super) reads_backlogs: bool,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            shards: 2,
            memory_bytes: AMPLE_BYTES,
            tracking_bytes: AMPLE_BYTES / 2,
            id_bytes: AMPLE_BYTES / 2,
            segment_bytes: 1 << 20,
            lowered_entry_bytes: None,
            is_prepared: false,
            is_mapped: false,
            engine_rate: 0,
            topics: Vec::new(),
            subs: Vec::new(),
            first_steps: Vec::new(),
            steps: Vec::new(),
            steps_max: 300,
            last_steps: Vec::new(),
            endings: Vec::new(),
            backlog: 0,
            killer: None,
            forms: &[(1, Form::Plain)],
            fates: &[(1, Fate::Sound)],
            sizes: vec![8],
            keys: 8,
            tick: ms(800),
            slack: ms(300),
            is_exact: false,
            reads_backlogs: false,
        }
    }
}

impl Plan {
    /// Returns whether a job that the subscription gives up becomes a dead letter.
    pub(super) fn keeps_letters(&self, sub: usize) -> bool {
        self.subs[sub].keep_newest.is_none() || self.topic_of(sub).attempts.is_some()
    }

    pub(super) fn has(&self, step: Step) -> bool {
        let fixed = self.first_steps.contains(&step) || self.last_steps.contains(&step);
        fixed || self.steps.iter().any(|it| it.0 > 0 && it.1 == step)
    }

    pub(super) fn subs_of(&self, topic: usize) -> impl Iterator<Item = (usize, &SubPlan)> {
        (self.subs.iter().enumerate()).filter(move |it| it.1.topic == topic)
    }

    /// Returns the subscription whose `Workers` have this one as their fallback, or else this one.
    pub(super) fn owner(&self, sub: usize) -> usize {
        let serves = |it: &SubPlan| it.style == Style::Workers && it.fallback == Some(sub);
        self.subs.iter().position(serves).unwrap_or(sub)
    }

    /// Returns this subscription, and the fallback if its `Workers` have one.
    pub(super) fn served(&self, sub: usize) -> impl Iterator<Item = usize> + use<> {
        let fallback = self.subs[sub].fallback.filter(|&it| self.owner(it) == sub);
        [sub].into_iter().chain(fallback)
    }

    /// `Workers` use one name on all their topics.
    pub(super) fn sub_name(&self, sub: usize) -> String {
        format!("s{}", self.owner(sub))
    }

    /// Makes the `Workers` of `first` serve `later` too, which thus gets their options.
    pub(super) fn share_workers(&mut self, first: usize, later: usize) {
        self.subs[later] = SubPlan {
            topic: self.subs[later].topic,
            rates: self.subs[later].rates.clone(),
            fallback: None,
            destinations: Vec::new(),
            ..self.subs[first].clone()
        };
        self.subs[first].fallback = Some(later);
    }

    pub(super) fn topic_of(&self, sub: usize) -> &TopicPlan {
        &self.topics[self.subs[sub].topic]
    }

    /// Returns the limits after which the subscription gives a job up.
    pub(super) fn attempts_of(&self, sub: usize) -> AttemptLimits {
        let own = self.subs[sub].attempts.map(|it| (it, 0));
        AttemptLimits(own.or(self.topic_of(sub).attempts))
    }

    pub(super) fn has_lossless(&self, topic: usize) -> bool {
        self.subs_of(topic).any(|it| it.1.keep_newest.is_none())
    }

    /// Returns whether memory and quotas can hold up anything.
    pub(super) fn is_tight(&self) -> bool {
        self.memory_bytes < AMPLE_BYTES
    }

    /// Returns the limit on the size of entries after so many restarts, unless it is the default.
    pub(super) fn entry_bytes_max(&self, restarts: u32) -> Option<u32> {
        self.lowered_entry_bytes.filter(|_| restarts % 2 == 1)
    }

    /// Returns whether a new entry of `bytes` must be refused after so many restarts.
    pub(super) fn is_too_large(&self, bytes: usize, restarts: u32) -> bool {
        (self.entry_bytes_max(restarts)).is_some_and(|it| bytes > it as usize)
    }

    pub(super) fn engine_rate(&self) -> DispatchRate {
        match self.engine_rate {
            0 => DispatchRate::default(),
            per_second => DispatchRate::messages_per_second(per_second),
        }
    }

    pub(super) fn may_expire(&self) -> bool {
        self.forms.iter().any(|it| it.1 == Form::Deadline)
    }

    pub(super) fn is_destination(&self, topic: usize) -> bool {
        self.subs.iter().any(|it| it.destinations.contains(&topic))
    }
}

/// The name of a topic.
pub(super) fn topic_name(topic: usize) -> String {
    format!("t{topic}")
}

/// What a topic does about a growing backlog. Quotas are in bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Limit {
    None,
    Hold(i64),
    Refuse(i64),
    Evict(i64),
    Ttl { seconds: u64 },
}

#[derive(Debug)]
pub(super) struct TopicPlan {
    pub(super) durability: Durability,
    /// 0 for a topic without partitions.
    pub(super) partitions: usize,
    /// Up to two for each partition: a `Producer`, and then a `Sender`.
    pub(super) producers: usize,
    /// The first is the usual one, and [`Step::Limit`] picks any.
    pub(super) limits: Vec<Limit>,
    /// `max_deliveries` and `max_redeliver_count`, if it has a dead-letter policy.
    pub(super) attempts: Option<(u32, u32)>,
    pub(super) id_window: IdWindow,
    pub(super) delay_max_ms: u64,
    pub(super) is_compacted: bool,
    /// Whether it keeps acked entries, so that a seek finds all.
    pub(super) is_retained: bool,
    /// Whether it deduplicates, and its `Producer` has a name and numbers its messages.
    pub(super) is_numbered: bool,
    pub(super) reports_redeliveries: bool,
}

impl TopicPlan {
    pub(super) fn new(durability: Durability) -> TopicPlan {
        TopicPlan {
            durability,
            partitions: 0,
            producers: 1,
            limits: vec![Limit::None],
            attempts: None,
            id_window: IdWindow::default(),
            delay_max_ms: 0,
            is_compacted: false,
            is_retained: false,
            is_numbered: false,
            reports_redeliveries: true,
        }
    }

    pub(super) fn policy(&self, limit: Limit) -> Policy {
        let mut policy = update!(Policy {
            deduplication_enabled: self.is_numbered,
            subscription_redelivery_tracker_enabled: self.reports_redeliveries,
            delayed_delivery_max_delay_in_millis: self.delay_max_ms,
            dead_letter: self.attempts.map(|it| DeadLetter {
                max_deliveries: it.0,
                max_redeliver_count: it.1,
                ..DeadLetter::default()
            }),
            ..Policy::default()
        });
        policy.id_window = self.id_window;
        if self.is_retained {
            policy.retention.retention_time_in_minutes = -1;
            policy.retention.retention_size_in_mb = -1;
        }
        let quota = &mut policy.backlog_quota;
        match limit {
            Limit::None => {}
            Limit::Hold(bytes) => quota.limit_size = bytes,
            Limit::Refuse(bytes) => {
                (quota.limit_size, quota.policy) = (bytes, BacklogPolicy::ProducerException)
            }
            Limit::Evict(bytes) => {
                (quota.limit_size, quota.policy) = (bytes, BacklogPolicy::ConsumerBacklogEviction)
            }
            Limit::Ttl { seconds } => policy.message_ttl_seconds = seconds,
        }
        policy
    }

    pub(super) fn may_refuse(&self) -> bool {
        self.limits.iter().any(|it| matches!(it, Limit::Refuse(_)))
    }
}

/// `max_deliveries` and `max_redeliver_count`, if there are any.
#[derive(Clone, Copy)]
pub(super) struct AttemptLimits(Option<(u32, u32)>);

impl AttemptLimits {
    pub(super) fn exist(self) -> bool {
        self.0.is_some()
    }

    /// Returns whether a job with these failed deliveries and nacks becomes a dead letter.
    pub(super) fn is_used_up(self, deliveries: u32, nacks: u32) -> bool {
        let is_over =
            |it: (u32, u32)| (1..=deliveries).contains(&it.0) || (1..nacks).contains(&it.1);
        self.0.is_some_and(is_over)
    }
}

/// How the program receives from a subscription.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Style {
    /// `members` consumers on each partition.
    Consumers,
    /// `members` clones of one pool.
    Pool,
    /// `Workers` with a concurrency of `members`.
    Workers,
    /// A handler on each partition.
    Handler,
    /// A handler with `exactly_once`.
    ExactHandler,
    Stage,
}

/// A dispatch rate of each partition or key, in messages.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Rate {
    pub(super) per_second: u32,
    pub(super) burst: u32,
}

impl Rate {
    pub(super) fn time_of(self, messages: u32) -> Duration {
        Duration::from_secs(1) * messages / self.per_second
    }

    pub(super) fn policy(self) -> DispatchRate {
        DispatchRate {
            burst_messages: Some(self.burst.into()),
            ..DispatchRate::messages_per_second(self.per_second.into())
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct SubPlan {
    pub(super) topic: usize,
    pub(super) style: Style,
    pub(super) kind: SubscriptionKind,
    /// With none, the subscription only keeps its backlog.
    pub(super) members: usize,
    /// Each consumer or pool picks one of each.
    pub(super) windows: Vec<u32>,
    pub(super) timeouts: Vec<Option<Duration>>,
    /// The first and the longest delay, unless it has the default backoff.
    pub(super) backoff: Option<(Duration, Duration)>,
    /// The limit that its consumers name, which replaces those of the topic.
    pub(super) attempts: Option<u32>,
    /// The first is the one at each start, and [`Step::SetRate`] picks any.
    pub(super) rates: Vec<Option<Rate>>,
    /// The limits of each key of a keyed pool.
    pub(super) key_concurrency: usize,
    pub(super) key_rate: Option<Rate>,
    pub(super) keep_newest: Option<u64>,
    pub(super) has_manual_permits: bool,
    /// Whether it receives with `recv_message`.
    pub(super) by_message: bool,
    pub(super) settles: &'static [(usize, Settle)],
    /// How a drain settles its jobs.
    pub(super) finish: Settle,
    /// The most deliveries that a member holds. With 0, it settles each at once.
    pub(super) held_max: usize,
    /// The topics to which it forwards, or sends in atomic writes. A handler with two copies to the
    /// second, and splits each message into parts for the first. A job of `Workers` sends a copy of
    /// itself, and its ack waits for that.
    pub(super) destinations: Vec<usize>,
    /// A pool without members, from which some members of this one take jobs if they have no other.
    /// For `Workers`, it is the subscription of their second topic.
    pub(super) fallback: Option<usize>,
}

impl SubPlan {
    /// Returns the key whose limits apply to an entry with this `key` in a keyed pool.
    pub(super) fn limited_key(&self, key: Option<u32>) -> Option<u32> {
        key.or((self.is_keyed_pool() && self.key_concurrency == 1).then_some(KEYLESS))
    }

    pub(super) fn new(
        topic: usize,
        style: Style,
        kind: SubscriptionKind,
        members: usize,
    ) -> SubPlan {
        SubPlan {
            topic,
            style,
            kind,
            members,
            windows: vec![1, 4, 100],
            timeouts: vec![None],
            backoff: None,
            attempts: None,
            rates: vec![None],
            key_concurrency: 1,
            key_rate: None,
            keep_newest: None,
            has_manual_permits: false,
            by_message: false,
            settles: &[(1, Settle::Ack)],
            finish: Settle::Ack,
            held_max: usize::MAX,
            destinations: Vec::new(),
            fallback: None,
        }
    }

    /// One consumer on each partition, which acks each entry at once.
    pub(super) fn reader(topic: usize) -> SubPlan {
        SubPlan {
            held_max: 0,
            ..SubPlan::new(topic, Style::Consumers, Exclusive, 1)
        }
    }

    pub(super) fn is_pool(&self) -> bool {
        matches!(self.style, Style::Pool | Style::Workers)
    }

    pub(super) fn is_keyed_pool(&self) -> bool {
        self.is_pool() && self.kind == KeyShared
    }

    /// Returns whether the program settles its deliveries in steps of their own.
    pub(super) fn is_manual(&self) -> bool {
        matches!(self.style, Style::Consumers | Style::Pool)
    }

    pub(super) fn forwards(&self) -> bool {
        matches!(
            self.style,
            Style::Handler | Style::ExactHandler | Style::Stage
        )
    }

    /// Returns whether it sends copies of its messages to a topic, as outputs or as follow-ups.
    pub(super) fn copies_to(&self, topic: usize) -> bool {
        (self.forwards() || self.style == Style::Workers) && self.destinations.contains(&topic)
    }

    pub(super) fn writes(&self) -> bool {
        self.settles.iter().any(|it| it.1 == Settle::Write) || self.finish == Settle::Write
    }

    pub(super) fn is_shared(&self) -> bool {
        matches!(self.kind, Shared | KeyShared)
    }

    /// Returns whether a failure takes back only its own job. Otherwise a rewind or a failover can
    /// take back any.
    pub(super) fn is_individual(&self) -> bool {
        self.kind == Shared || self.is_pool()
    }

    /// Returns whether it waits for a delayed entry, instead of letting later ones overtake it.
    pub(super) fn is_exactly_once(&self) -> bool {
        matches!(self.style, Style::ExactHandler | Style::Stage)
    }

    /// Returns the delay after a release that follows so many others.
    pub(super) fn release_backoff(&self, releases: u32) -> Duration {
        self.backoff_after(releases) * u32::from(releases > 0)
    }

    /// Returns the delay after a nack that follows so many others.
    pub(super) fn backoff_after(&self, nacks: u32) -> Duration {
        let ((first, longest), doublings) = match (self.backoff, nacks) {
            (Some(own), _) => (own, nacks),
            (None, 1..) if self.style != Style::Workers => (
                (Duration::from_millis(100), Duration::from_secs(60)),
                nacks - 1,
            ),
            (None, _) => return Duration::ZERO,
        };
        first.saturating_mul(1 << doublings.min(20)).min(longest)
    }
}

/// Returns a window for ids with a time in milliseconds and a count.
pub(super) fn id_window(millis: Option<u64>, ids: Option<u32>) -> IdWindow {
    update!(IdWindow {
        millis,
        ids,
        ..IdWindow::default()
    })
}
