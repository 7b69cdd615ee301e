//! The options of engines, topics, senders, producers and consumers. Each is a row that calls the
//! builder's method of the same name. List a new one in docs/embedding/C.md too, or one of a server
//! in docs/serving/SERVING.md.

use pelton::consumers::{KeyRange, OnDrop};
use pelton::diagnostics::ControlSocket;
use pelton::producers::{ProducerAccess, ProducerBuilder};
use pelton::storage::Disk;
use pelton::threading::Idle;
use pelton::{
    Builder, Durability, SenderBuilder, SubscribeBuilder, SubscriptionKind, TopicBuilder,
};

use crate::arguments::Pairs;
use crate::error::{Failure, Outcome};
use crate::position::parse_initial;
use crate::values::{Parsed, boolean, duration, flag, list, number, one_of, pair, rate, size};

pub(crate) type Table<B> = [(&'static str, fn(B, &str) -> Parsed<B>)];

#[rustfmt::skip]
pub(crate) const ENGINE: &Table<Builder> = &[
    ("accept_loss", |b, v| Ok(b.accept_loss(boolean(v)?))),
    ("ack_flush_max_delay", |b, v| Ok(b.ack_flush_max_delay(duration(v)?))),
    ("auto_shards", |b, v| flag(b, v, Builder::auto_shards)),
    ("control", |b, v| Ok(b.control(control(v)?))),
    ("cpus", |b, v| Ok(b.cpus(list(v, number)?))),
    ("disk", |b, v| Ok(b.disk(one_of(v, DISKS)?))),
    ("entry_bytes_max", |b, v| Ok(b.entry_bytes_max(size(v)?))),
    ("flight_recorder", |b, v| Ok(b.flight_recorder(boolean(v)?))),
    ("helper_cpus", |b, v| Ok(b.helper_cpus(list(v, number)?))),
    ("idle", |b, v| Ok(b.idle(idle(v)?))),
    ("lock_memory", |b, v| Ok(b.lock_memory(boolean(v)?))),
    ("log_bytes", |b, v| Ok(b.log_bytes(size(v)?))),
    ("mapped_tail", |b, v| Ok(b.mapped_tail(boolean(v)?))),
    ("max_unacked_messages", |b, v| Ok(b.max_unacked_messages(number(v)?))),
    ("memory_backlog_bytes", |b, v| Ok(b.memory_backlog_bytes(size(v)?))),
    ("memory_limit", |b, v| Ok(b.memory_limit(size(v)?))),
    ("pin", |b, v| Ok(b.pin(boolean(v)?))),
    ("prepare", |b, v| Ok(b.prepare(boolean(v)?))),
    ("reads_in_flight_bytes", |b, v| Ok(b.reads_in_flight_bytes(size(v)?))),
    ("segment_bytes", |b, v| Ok(b.segment_bytes(size(v)?))),
    ("shards", |b, v| Ok(b.shards(number(v)?))),
    ("tail_bytes", |b, v| Ok(b.tail_bytes(size(v)?))),
    ("waiting", |b, v| Ok(b.waiting(idle(v)?))),
];

/// A path needs a slash, so that a word such as "yes" is an error and not the name of a socket.
fn control(text: &str) -> Parsed<ControlSocket> {
    match boolean(text) {
        Ok(is_on) => Ok(is_on.into()),
        Err(_) if text.contains('/') => Ok(text.into()),
        Err(_) => Err("true, false, or a path with a slash, such as ./pelton.sock".to_owned()),
    }
}

/// A topic's builder, and what Rust sets only after the topic is open.
pub(crate) struct TopicOptions {
    pub(crate) builder: TopicBuilder,
    pub(crate) compaction: Option<bool>,
}

impl TopicOptions {
    pub(crate) fn parse(builder: TopicBuilder, options: Pairs) -> Outcome<TopicOptions> {
        let chosen = apply(
            TOPIC,
            TopicOptions {
                builder,
                compaction: None,
            },
            options,
        )?;
        check_topic(options)?;
        Ok(chosen)
    }
}

#[rustfmt::skip]
const TOPIC: &Table<TopicOptions> = &[
    ("compaction", |b, v| Ok(TopicOptions { compaction: Some(boolean(v)?), ..b })),
    ("durability", |b, v| Ok(TopicOptions { builder: b.builder.durability(one_of(v, DURABILITIES)?), ..b })),
];

#[rustfmt::skip]
pub(crate) const SENDER: &Table<SenderBuilder> = &[
    ("name", |b, v| Ok(b.name(v))),
    ("queue", |b, v| Ok(b.queue(number(v)?))),
];

#[rustfmt::skip]
pub(crate) const PRODUCER: &Table<ProducerBuilder> = &[
    ("access", |b, v| Ok(b.access(one_of(v, ACCESSES)?))),
    ("allow_mixed_keys", |b, v| flag(b, v, ProducerBuilder::allow_mixed_keys)),
    ("name", |b, v| Ok(b.name(v))),
    ("queue", |b, v| Ok(b.queue(number(v)?))),
    // Programs for 0.7.0 ask for what every deduplicating producer now does.
    ("stop_after_refusal", |b, v| flag(b, v, |b| b)),
];

#[rustfmt::skip]
pub(crate) const CONSUMER: &Table<SubscribeBuilder> = &[
    ("ack_timeout", |b, v| Ok(b.ack_timeout(duration(v)?))),
    ("allow_out_of_order_delivery", |b, v| flag(b, v, SubscribeBuilder::allow_out_of_order_delivery)),
    ("attempts", |b, v| Ok(b.attempts(number(v)?))),
    ("delayed_delivery", |b, v| flag(b, v, |b| b)),
    ("initial", |b, v| Ok(b.initial(parse_initial(v)?))),
    ("keep_newest", |b, v| Ok(b.keep_newest(number(v)?))),
    ("keep_newest_bytes", |b, v| Ok(b.keep_newest_bytes(size(v)?))),
    ("key_concurrency", |b, v| Ok(b.key_concurrency(number(v)?))),
    ("key_ranges", |b, v| Ok(b.key_ranges(list(v, key_range)?))),
    ("key_rate", |b, v| Ok(b.key_rate(rate(v)?))),
    ("kind", |b, v| Ok(b.kind(one_of(v, KINDS)?))),
    ("latency_histograms", |b, v| flag(b, v, SubscribeBuilder::latency_histograms)),
    ("manual_permits", |b, v| flag(b, v, SubscribeBuilder::manual_permits)),
    ("name", |b, v| Ok(b.name(v))),
    ("non_durable", |b, v| flag(b, v, SubscribeBuilder::non_durable)),
    ("on_drop", |b, v| Ok(b.on_drop(one_of(v, DROPS)?))),
    ("priority_level", |b, v| Ok(b.priority_level(number(v)?))),
    ("read_compacted", |b, v| flag(b, v, SubscribeBuilder::read_compacted)),
    ("redelivery_backoff", backoff),
    ("require_start", |b, v| flag(b, v, |it| it)),
    ("window", |b, v| Ok(b.window(number(v)?))),
];

const DISKS: &[(&str, Disk)] = &[
    ("auto", Disk::Auto),
    ("uring", Disk::Uring),
    ("pread", Disk::Pread),
];

pub(crate) const DURABILITIES: &[(&str, Durability)] = &[
    ("non_persistent", Durability::NonPersistent),
    ("memory", Durability::Memory),
    ("written", Durability::Written),
    ("synced", Durability::Synced),
];

const ACCESSES: &[(&str, ProducerAccess)] = &[
    ("shared", ProducerAccess::Shared),
    ("exclusive", ProducerAccess::Exclusive),
    ("wait_for_exclusive", ProducerAccess::WaitForExclusive),
    (
        "exclusive_with_fencing",
        ProducerAccess::ExclusiveWithFencing,
    ),
];

const KINDS: &[(&str, SubscriptionKind)] = &[
    ("exclusive", SubscriptionKind::Exclusive),
    ("failover", SubscriptionKind::Failover),
    ("shared", SubscriptionKind::Shared),
    ("key_shared", SubscriptionKind::KeyShared),
];

const DROPS: &[(&str, OnDrop)] = &[
    ("nack", OnDrop::Nack),
    ("release", OnDrop::Release),
    ("keep", OnDrop::Keep),
];

fn idle(text: &str) -> Parsed<Idle> {
    one_of(text, &[("park", Idle::Park), ("busy", Idle::Busy)]).or_else(|names| {
        let spin = duration(text).map_err(|time| format!("{names}, or {time}"))?;
        let ceiling_ns = spin.as_nanos() as u64;
        Ok(Idle::Adaptive { ceiling_ns })
    })
}

fn key_range(text: &str) -> Parsed<KeyRange> {
    let (first, last) = pair(text, '-')?;
    let range = KeyRange::new(number(first)?, number(last)?);
    range.map_err(|_| "ascending ranges within 0-65535".to_owned())
}

fn backoff(builder: SubscribeBuilder, text: &str) -> Parsed<SubscribeBuilder> {
    let (initial, max) = pair(text, ',')?;
    Ok(builder.redelivery_backoff(duration(initial)?, duration(max)?))
}

pub(crate) fn apply<B>(table: &Table<B>, mut builder: B, mut options: Pairs) -> Outcome<B> {
    let mut seen = Vec::new();
    while let Some((name, value)) = options.pop("options")? {
        let unknown =
            |names| Failure::invalid(format_args!("unknown option {name:?}; use {names}"));
        let set = one_of(name, table).map_err(unknown)?;
        // A builder cannot clear a flag, so the later value could not always win.
        if seen.contains(&name) {
            return Err(Failure::invalid(format_args!(
                "option {name:?} is given twice"
            )));
        }
        seen.push(name);
        builder = parse(name, value, |value| set(builder, value))?;
    }
    Ok(builder)
}

/// Refuses compaction of a non-persistent topic. The engine does that too, but only once the topic
/// has been created.
fn check_topic(options: Pairs) -> Outcome {
    if has(options, "compaction", "true")? && has(options, "durability", "non_persistent")? {
        let text = "a non-persistent topic keeps no values for `compaction`; use a memory topic";
        return Err(Failure::invalid(text));
    }
    Ok(())
}

fn find<'a>(mut options: Pairs<'a>, wanted: &str) -> Outcome<Option<&'a str>> {
    while let Some((name, value)) = options.pop("options")? {
        if name == wanted {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

fn has(options: Pairs, name: &str, value: &str) -> Outcome<bool> {
    Ok(find(options, name)? == Some(value))
}

/// Parses the value of the option or argument `name`.
pub(crate) fn parse<T>(
    name: &str,
    value: &str,
    parser: impl FnOnce(&str) -> Parsed<T>,
) -> Outcome<T> {
    parser(value).map_err(|valid| {
        Failure::invalid(format_args!("`{name}` cannot be {value:?}; use {valid}"))
    })
}
