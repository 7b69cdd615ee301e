//! Limits how often one consumer subscribes to a topic, which slows a client that keeps reconnecting.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::Relaxed};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::Refusal;

pub(in crate::catalog) const SUBSCRIBE_RATE_POLICY: &str = "subscribeRate";

/// Bounds the memory. Beyond this many consumers, the period that ends first ends early.
const PERIODS_MAX: usize = 100_000;

/// The policy in Pulsar's JSON form. A count that is not positive is off.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[serde(expecting = "an object with subscribeThrottlingRatePerConsumer and ratePeriodInSecond")]
pub(in crate::catalog) struct SubscribeRate {
    #[serde(rename = "subscribeThrottlingRatePerConsumer")]
    count: i32,
    #[serde(rename = "ratePeriodInSecond")]
    seconds: i32,
}

impl Default for SubscribeRate {
    fn default() -> SubscribeRate {
        SubscribeRate {
            count: 0,
            seconds: 30,
        }
    }
}

impl SubscribeRate {
    pub(in crate::catalog) fn normalize(value: Value) -> Result<Value, String> {
        match serde_json::from_value(value).map_err(|it| it.to_string())? {
            SubscribeRate {
                count: 1..,
                seconds: ..=0,
            } => Err("ratePeriodInSecond must be positive".to_owned()),
            rate => Ok(json!(rate)),
        }
    }
}

/// Identifies a consumer across its connections.
#[derive(Debug, Hash)]
pub(crate) struct Subscriber {
    pub(crate) host: IpAddr,
    pub(crate) name: String,
    pub(crate) id: u64,
}

/// One subscribe that a rate has admitted. It is undone when it is dropped, unless it was
/// [confirmed](Self::confirm), so a request that is refused for another reason does not count.
#[derive(Debug, Default)]
pub(crate) struct SubscribeCharge {
    /// What it has used. `None` without a rate, and once it is confirmed.
    payment: Option<Payment>,
    /// Set while its client may subscribe to the same subscription without a charge.
    may_return: Option<Arc<AtomicBool>>,
}

#[derive(Debug)]
enum Payment {
    /// One of the subscribes that its period counts.
    Count(Arc<AtomicI32>),
    /// The free return of an earlier consumer.
    Return(Arc<AtomicBool>),
}

impl SubscribeCharge {
    /// Records that the consumer has attached.
    pub(crate) fn confirm(&mut self) {
        self.payment = None;
    }

    /// Lets the client subscribe once to the same subscription without a charge. The server must call
    /// this before it closes the consumer, because clients reconnect by themselves and give up for good
    /// on a refusal.
    pub(crate) fn allow_return(&self) {
        self.set_return(true);
    }

    /// Undoes [`Self::allow_return`], unless the client has returned.
    pub(crate) fn withdraw_return(&self) {
        self.set_return(false);
    }

    fn set_return(&self, is_allowed: bool) {
        if let Some(may_return) = &self.may_return {
            may_return.store(is_allowed, Relaxed);
        }
    }
}

impl Drop for SubscribeCharge {
    fn drop(&mut self) {
        match &self.payment {
            Some(Payment::Count(used)) => _ = used.fetch_sub(1, Relaxed),
            Some(Payment::Return(may_return)) => may_return.store(true, Relaxed),
            None => {}
        }
    }
}

#[derive(Debug, Default)]
struct Period {
    used: Arc<AtomicI32>,
    /// For each consumer that is attached or may return: a hash of its subscription, and whether it may.
    returns: Vec<(u64, Arc<AtomicBool>)>,
}

/// The running periods, by a hash of the topic, the consumer and the rate.
#[derive(Debug, Default)]
pub(in crate::catalog) struct RecentSubscribes {
    hasher: RandomState,
    periods: BTreeMap<u64, Period>,
    /// The end of each period, with its key.
    ends: BTreeSet<(u64, u64)>,
}

impl RecentSubscribes {
    pub(in crate::catalog) fn admit(
        &mut self,
        topic: &str,
        subscription: &str,
        subscriber: &Subscriber,
        rate: SubscribeRate,
        now_ns: u64,
    ) -> Result<SubscribeCharge, Refusal> {
        let SubscribeRate { count, seconds } = rate;
        if count <= 0 {
            return Ok(SubscribeCharge::default());
        }
        while let Some(&(end_ns, key)) = self.ends.first()
            && (end_ns <= now_ns || self.ends.len() > PERIODS_MAX)
        {
            self.ends.pop_first();
            self.periods.remove(&key);
        }
        let key = self.hasher.hash_one((topic, subscriber, rate));
        let subscription = self.hasher.hash_one(subscription);
        let Period { used, returns } = self.periods.entry(key).or_insert_with(|| {
            let period_ns = u64::from(seconds.unsigned_abs()) * 1_000_000_000;
            self.ends.insert((now_ns + period_ns, key));
            Period::default()
        });
        returns.retain_mut(|(_, it)| Arc::get_mut(it).is_none_or(|it| *it.get_mut()));
        let mut own = returns.iter().filter(|it| it.0 == subscription);
        let payment = match own.find(|it| it.1.swap(false, Relaxed)) {
            Some((_, may_return)) => Payment::Return(Arc::clone(may_return)),
            None if used.load(Relaxed) < count => {
                used.fetch_add(1, Relaxed);
                Payment::Count(Arc::clone(used))
            }
            None => {
                return Err(Refusal::not_allowed(format!(
                    "the {SUBSCRIBE_RATE_POLICY} of {topic} lets a consumer subscribe {count} time(s) in {seconds} s"
                )));
            }
        };
        let may_return = Arc::default();
        returns.push((subscription, Arc::clone(&may_return)));
        Ok(SubscribeCharge {
            payment: Some(payment),
            may_return: Some(may_return),
        })
    }
}
