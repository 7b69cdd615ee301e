//! Checks rates, permits and round robin while consumers have read leases.
//!
//! A consumer with a lease takes new messages from the topic's shared tail. A message that arrives
//! before the shard has taken a turn can only have come that way.

use pelton::policy::DispatchRate;
use pelton::{Consumer, Policy, Producer, SubscriptionKind};

use crate::error::LoadError;
use crate::flow::dispatches::{Dispatch, excess, per_second};
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::{Harness, take};
use crate::flow::limits::{MS, SECOND, limited, topic_limit};

/// The rate limit and burst size, in messages.
const PER_S: u64 = 1_000;
const RUN_NS: u64 = 10 * SECOND;
/// The time between two groups of sends.
const STEP_NS: u64 = 2 * MS;

/// The deliveries and throttle counts of one run at a constant send rate.
struct Stream {
    dispatched: Vec<Dispatch>,
    /// The messages that it took without a turn of the shard.
    leased: u64,
    throttle_events: u64,
}

fn send(producer: &mut Producer, messages: u64) -> Result<(), LoadError> {
    (0..messages).try_for_each(|_| producer.send([0; 64]).map(drop).map_err(LoadError::engine))
}

fn take_all(consumer: &mut Consumer) -> Result<u64, LoadError> {
    Ok(take(consumer, |_| ())?.messages)
}

/// Sends `offered_per_s` messages per second to a topic whose limit is [`PER_S`].
fn stream(offered_per_s: u64) -> Result<Stream, LoadError> {
    let rate = DispatchRate::messages_per_second(PER_S.cast_signed());
    let (mut harness, topic) = limited(&topic_limit(rate))?;
    let mut consumer = harness.attach(topic.subscribe("all"))?;
    let mut producer = harness.wait(topic.producer().begin())?;
    let (start_ns, mut dispatched, mut leased) = (harness.now_ns, Vec::new(), 0);
    let mut receive = |now_ns: u64, consumer: &mut Consumer| {
        let (at_ns, amount) = (now_ns - start_ns, take_all(consumer)?);
        dispatched.extend((amount > 0).then_some(Dispatch { at_ns, amount }));
        Ok::<_, LoadError>(amount)
    };
    while harness.now_ns < start_ns + RUN_NS {
        send(&mut producer, offered_per_s * STEP_NS / SECOND)?;
        leased += receive(harness.now_ns, &mut consumer)?;
        let until_ns = harness.now_ns + STEP_NS;
        harness.advance_to(until_ns, |now_ns| Ok(receive(now_ns, &mut consumer)? > 0))?;
    }
    let throttled = harness.subscription(&consumer)?.throttled;
    Ok(Stream {
        dispatched,
        leased,
        throttle_events: throttled.events.iter().flatten().sum(),
    })
}

pub(super) fn rates() -> Result<Vec<Figure>, LoadError> {
    let (below, above) = (stream(PER_S / 2)?, stream(2 * PER_S)?);
    let sent = PER_S / 2 * RUN_NS / SECOND;
    Ok(vec![
        Figure::without_legacy(
            "at half of the limit: messages taken under a lease",
            Expected::Between(0.99 * sent as f64, sent as f64),
            below.leased,
        ),
        Figure::without_legacy(
            "throttle events",
            Expected::be(0_u64),
            below.throttle_events,
        ),
        Figure::without_legacy(
            "at twice the limit: messages taken under a lease, until it binds",
            Expected::Between(0.5 * PER_S as f64, 2.0 * PER_S as f64),
            above.leased,
        ),
        Figure::without_legacy(
            "messages/s from then on",
            Expected::within(1.0, PER_S as f64),
            per_second(&above.dispatched, 2 * SECOND, RUN_NS),
        ),
        Figure::without_legacy(
            "messages beyond rate x window, in the worst one (burst + entry)",
            Expected::AtMost((PER_S + 1) as f64),
            excess(&above.dispatched, PER_S),
        ),
    ])
}

/// Sends the message that opens the shared tail, and lets the consumers get their leases.
fn open_tail(
    harness: &mut Harness,
    producer: &mut Producer,
    consumers: &mut [Consumer],
) -> Result<(), LoadError> {
    send(producer, 1)?;
    harness.advance_to(harness.now_ns + SECOND, |_| {
        let taken: Result<u64, LoadError> = consumers.iter_mut().map(take_all).sum();
        Ok(taken? > 0)
    })
}

pub(super) fn permits() -> Result<Vec<Figure>, LoadError> {
    let (mut harness, topic) = limited(&Policy::default())?;
    let mut producer = harness.wait(topic.producer().begin())?;
    let mut one = harness.attach(topic.subscribe("one").manual_permits())?;
    // The first permit is for the message that opens the tail.
    one.grant(1 + 10).map_err(LoadError::engine)?;
    let subscribe = || topic.subscribe("two").kind(SubscriptionKind::Shared);
    let (first, second) = (harness.attach(subscribe())?, harness.attach(subscribe())?);
    let mut consumers = [one, first, second];
    open_tail(&mut harness, &mut producer, &mut consumers)?;

    send(&mut producer, 16)?;
    let [one, first, second] = &mut consumers;
    let (leased, shares) = (take_all(one)?, [take_all(first)?, take_all(second)?]);
    harness.advance_to(harness.now_ns + SECOND, |_| Ok(false))?;
    Ok(vec![
        Figure::without_legacy(
            "messages of 16 for 10 permits: under a lease / later",
            Expected::be([10, 0]),
            vec![leased as f64, take_all(one)? as f64],
        ),
        Figure::without_legacy(
            "messages that two Shared consumers take of them, under leases",
            Expected::be([8, 8]),
            shares.map(|it| it as f64).to_vec(),
        ),
    ])
}
