//! Refuses the workloads that cannot run, or whose messages could not be checked.

use pelton::consumers::WINDOW_MESSAGES_MAX;
use pelton::{Durability, SubscriptionKind};

use crate::error::LoadError;
use crate::workload::faults::{Fault, FaultKind};
use crate::workload::payload::HEADER_BYTES;
use crate::workload::spec::{Arrivals, Workload};

/// Producers or consumers over all partitions. An engine takes 131,072 of each.
const HANDLES_MAX: usize = 100_000;
/// Workers over all pools, or readers. Each is a thread.
const THREADS_MAX: usize = 10_000;
const KEYS_MAX: usize = 10_000_000;

/// Counters of 8 B for the order of each key, producer and subscription.
const ORDER_COUNTERS_MAX: usize = 250_000_000;

/// A cause and its remedy.
type Refusal = Option<(&'static str, &'static str)>;

impl Workload {
    /// Checks a workload that is measured for `seconds`.
    pub(crate) fn check(&self, seconds: f64, has_server: bool) -> Result<(), LoadError> {
        let invalid = |why: String, remedy| match &*self.name {
            "" => Err(LoadError::Options { why, remedy }),
            name => Err(LoadError::Options {
                why: format!("in {name:?}: {why}"),
                remedy,
            }),
        };
        if let Some(flag) = self.needs_engine().filter(|_| has_server) {
            let why = format!("{flag} needs an in-process engine");
            return invalid(why, "omit it, or --target");
        }
        if !has_server && self.connections > 1 {
            let why = "an in-process engine has no connections";
            return invalid(why.into(), "use --connections with --target, or omit it");
        }
        let refusal = (self.check_messages().or_else(|| self.check_pools()))
            .or_else(|| self.check_consumers())
            .or_else(|| self.check_load(seconds));
        if let Some((why, remedy)) = refusal {
            return invalid(why.into(), remedy);
        }
        let mut faults = self.faults.iter();
        match faults.find_map(|it| Some((it, self.check_fault(it, seconds)?))) {
            Some((fault, (why, remedy))) => {
                let fault = fault.describe(self.workers.is_some());
                invalid(format!("cannot {fault}: {why}"), remedy)
            }
            None => Ok(()),
        }
    }

    /// Returns a flag that cannot work against a server.
    fn needs_engine(&self) -> Option<&'static str> {
        let flags = [
            (self.workers.is_some(), "--workers"),
            (self.ids, "--ids"),
            (self.mapped_tail, "--mapped-tail"),
            (self.readers > 0, "--readers"),
            (self.backlog_bytes > 0, "--backlog"),
            (self.holes > 0.0, "--holes"),
            (self.is_idle(), "--rate 0"),
        ];
        flags.into_iter().find(|it| it.0).map(|it| it.1)
    }

    fn check_messages(&self) -> Refusal {
        Some(match () {
            () if self.sizes.smallest() < HEADER_BYTES => (
                "a message is too small for the benchmark header",
                "use --size 24 or more",
            ),
            () if !(1..=100_000).contains(&self.batch) => {
                ("the batch size is out of range", "use --batch 1 to 100000")
            }
            () if self.sizes.largest().saturating_mul(self.batch) > 4 << 20 => (
                "an entry is larger than 4 MiB",
                "use a smaller --size or --batch",
            ),
            () if self.mapped_tail && self.durability != Durability::Written => (
                "only written topics use a mapped tail",
                "use --durability written, or omit it",
            ),
            () if self.mapped_tail && self.ids => (
                "messages with ids do not use a mapped tail",
                "omit --ids or --mapped-tail",
            ),
            () if self.ids && self.batch > 1 => (
                "the messages of a batch have no ids of their own",
                "omit --ids or --batch",
            ),
            () if self.keys > KEYS_MAX => ("there are too many keys", "use --keys 10M or less"),
            () => return None,
        })
    }

    fn check_pools(&self) -> Refusal {
        let pools = self.topics.saturating_mul(self.subscriptions);
        let is_keyed = self.key_concurrency.is_some();
        let kind = match is_keyed {
            true => SubscriptionKind::KeyShared,
            false => SubscriptionKind::Shared,
        };
        // A scenario sets the window for its bulk calls, and a flag may still ask for a pool.
        let has_window = self.window != Workload::default().window && !self.bulk;
        Some(match self.workers {
            None if is_keyed || self.key_rate.is_some() => {
                ("limits by key need a pool", "add --workers N")
            }
            Some(_) if self.key_rate.is_some() && !is_keyed => {
                ("--key-rate needs a keyed pool", "add --key-concurrency N")
            }
            Some(_) if self.consumers > 1 || has_window => (
                "a pool takes the place of consumers and their permits",
                "omit --consumers and --window, or --workers",
            ),
            Some(_) if self.behind_bytes > 0 || self.holes > 0.0 || self.readers > 0 => (
                "a pool takes and acks every job as soon as it can",
                "omit --behind, --holes and --readers, or --workers",
            ),
            Some(_) if self.kind != kind => (
                "a pool is shared, or key-shared if it has limits by key",
                "omit --type",
            ),
            Some(workers) if workers.saturating_mul(pools) > THREADS_MAX => (
                "the workload has more than 10,000 workers over all pools",
                "use fewer --topics, --subscriptions or --workers",
            ),
            Some(_) if self.has_fault(FaultKind::Drop) => (
                "a pool has no consumer to drop",
                "use --consumers, or the faults stall and move",
            ),
            _ => return None,
        })
    }

    fn check_consumers(&self) -> Refusal {
        let handles = |each: usize| self.all_partitions().saturating_mul(each);
        let counters = handles(self.producers)
            .saturating_mul(self.subscriptions)
            .saturating_mul(self.keys);
        let is_key_shared = self.kind == SubscriptionKind::KeyShared;
        let is_shared = is_key_shared || self.kind == SubscriptionKind::Shared;
        let has_drops = self.has_fault(FaultKind::Drop);
        let changes_consumers = has_drops || self.churn.is_some();
        Some(match () {
            () if handles(self.producers.max(self.topic_consumers())) > HANDLES_MAX => (
                "the workload has more than 100,000 producers or consumers over all partitions",
                "use fewer --topics, --partitions, --producers, --subscriptions or --consumers",
            ),
            () if self.kind == SubscriptionKind::Exclusive && self.consumers > 1 => (
                "an exclusive subscription has one consumer",
                "use another --type, or omit --consumers",
            ),
            () if ![1, self.subscriptions].contains(&self.work.len()) => (
                "the values of --work do not match --subscriptions",
                "give one value for all subscriptions, or one for each",
            ),
            () if is_key_shared && counters > ORDER_COUNTERS_MAX => (
                "checking the order of every key would take more than 2 GB",
                "use fewer --keys, --producers or --subscriptions",
            ),
            () if self.keys == 0 && (is_key_shared || self.key_skew > 0.0) => (
                "key-shared subscriptions, limits by key and --key-skew need keys",
                "use --keys 1 or more",
            ),
            () if self.nack > 0.0 && !is_shared => (
                "a nack rewinds an exclusive or failover subscription, so duplicates could not be checked",
                "use --type shared or key-shared, or omit --nack",
            ),
            () if self.nack >= 1.0 => ("no message would ever be acked", "use --nack below 100%"),
            () if self.window > WINDOW_MESSAGES_MAX => {
                ("the window is too large", "use --window 1M or less")
            }
            () if self.churn.is_some() && (self.consumers < 2 || has_drops) => (
                "--churn needs several consumers, and drops them itself",
                "use --consumers 2 or more, without the fault drop",
            ),
            () if self.holes > 0.0 && (changes_consumers || self.has_fault(FaultKind::Move)) => (
                "what --holes leaves unacked would be delivered again",
                "omit it, or --churn and the faults drop and move",
            ),
            () if self.readers > 0 && (changes_consumers || self.behind_bytes > 0) => (
                "--readers take the place of the consumers",
                "omit --behind, --churn and the fault drop",
            ),
            () => return None,
        })
    }

    fn check_load(&self, seconds: f64) -> Refusal {
        let period_s = match self.arrivals {
            Arrivals::Burst(period) => period.as_secs_f64(),
            _ => 0.0,
        };
        Some(match () {
            () if self.rate.unwrap_or(0) == 0 && self.arrivals != Arrivals::Uniform => {
                ("--arrivals needs a rate", "specify one with --rate R")
            }
            () if period_s > seconds => (
                "the time between bursts is longer than a measurement",
                "raise --duration, or lower --burst-period",
            ),
            () if self.backlog_bytes > 0 && self.durability == Durability::Memory => (
                "--backlog requires topics on disk",
                "use --durability written or synced",
            ),
            () if self.readers > 0 && self.backlog_bytes == 0 => {
                ("--readers seek in a backlog", "add --backlog BYTES")
            }
            () if self.readers > THREADS_MAX => {
                ("there are too many readers", "use --readers 10k or less")
            }
            () if self.rate == Some(0) && self.behind_bytes >= self.backlog_bytes.max(1) => (
                "the consumers would never get a message",
                "lower --behind, or raise --rate",
            ),
            () if self.is_idle() && (self.churn.is_some() || !self.faults.is_empty()) => (
                "idle topics have no clients to disturb",
                "omit --fault and --churn, or raise --rate",
            ),
            () => return None,
        })
    }

    fn check_fault(&self, fault: &Fault, seconds: f64) -> Option<(String, &'static str)> {
        let count = match fault.kind {
            FaultKind::Move => self.all_partitions(),
            _ => self.topics * self.topic_consumers(),
        };
        let overlaps = |other: &&Fault| {
            (other.kind, other.index) == (FaultKind::Drop, fault.index)
                && (other.at_ns..=other.ends_ns()).contains(&fault.at_ns)
        };
        let drops = self.faults.iter().filter(overlaps).count();
        Some(match () {
            () if fault.index >= count => (format!("there are only {count}"), "count from 0"),
            () if fault.ends_ns() as f64 >= seconds * 1e9 => (
                "it does not end before the run does".into(),
                "raise --duration",
            ),
            () if fault.kind == FaultKind::Drop && drops > 1 => {
                ("that consumer is already dropped".into(), "start it later")
            }
            () => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Sizes;

    #[test]
    fn impossible_workloads_are_refused_with_a_remedy() {
        let error = |change: &dyn Fn(&mut Workload)| {
            let mut workload = Workload::default();
            change(&mut workload);
            workload.check(10.0, false).unwrap_err().to_string()
        };
        assert!(error(&|it| it.consumers = 2).contains("--type"));
        assert!(error(&|it| (it.topics, it.partitions) = (usize::MAX, 2)).contains("100,000"));
        assert!(error(&|it| it.kind = SubscriptionKind::KeyShared).contains("--keys"));
        assert!(error(&|it| it.work = vec![Duration::ZERO; 2]).contains("one for each"));
        assert!(error(&|it| it.nack = 0.1).contains("--type shared"));
        assert!(error(&|it| it.sizes = Sizes::one(23)).contains("--size 24"));
        assert!(error(&|it| it.batch = 0).contains("--batch 1"));
        assert!(error(&|it| it.batch = 20_000).contains("4 MiB"));
        assert!(error(&|it| (it.name, it.batch) = ("a".into(), 0)).starts_with("in \"a\": "));
        for (faults, expected) in [
            ("stall:1@1s", "there are only 1"),
            ("stall@9s+1s", "raise --duration"),
            ("drop@1s+2s,drop@2s", "already dropped"),
        ] {
            let faults = Vec::from_iter(faults.split(',').map(|it| it.parse().unwrap()));
            assert!(error(&|it| it.faults = faults.clone()).contains(expected));
        }
    }
}
