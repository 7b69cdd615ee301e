//! A bank that posts transfers with atomic writes, and its audit. The tests of kills and takeovers share it.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::Duration;

use pelton::consumers::OnDrop;
use pelton::{Engine, InitialPosition, Message, SubscriptionKind, Topic};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SUBSCRIPTION: &str = "books";
const ACCOUNTS: u64 = 32;
/// New transfers wait at this backlog, which keeps an audit short.
const BACKLOG_MAX: i64 = 200;
const POLL: Duration = Duration::from_millis(5);
/// Only a failing test waits this long.
const LONG: Duration = Duration::from_secs(60);

pub(crate) fn random_below(n: u64) -> u64 {
    RandomState::new().hash_one(0) % n
}

/// The payload of every entry. A transfer has only its number.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Posting {
    transfer: u64,
    /// A random number, so that the parts of two attempts cannot pass for one set.
    attempt: u64,
}

impl Posting {
    fn audit_entries(self) -> usize {
        (self.attempt % 5) as usize
    }

    /// The padding makes a short run fill several blocks and segments.
    fn encode(self) -> Vec<u8> {
        [
            &self.transfer.to_le_bytes()[..],
            &self.attempt.to_le_bytes(),
            &[0; 200],
        ]
        .concat()
    }

    fn decode(payload: &[u8]) -> Posting {
        let [transfer, attempt] = [0, 1].map(|it| u64::from_le_bytes(payload.as_chunks().0[it]));
        Posting { transfer, attempt }
    }
}

/// The result of an audit.
#[derive(Debug, Default)]
pub(crate) struct Books {
    /// The number of transfers that were ever stored.
    pub(crate) ordered: u64,
    pub(crate) unposted: BTreeSet<u64>,
}

pub(crate) struct Bank<'a> {
    engine: &'a Engine,
    transfers: Topic,
    /// Debits, credits and audit entries.
    outputs: [Topic; 3],
    /// An estimate of the transfers that no worker has taken.
    backlog: AtomicI64,
}

impl Bank<'_> {
    pub(crate) fn open(engine: &Engine) -> Result<Bank<'_>> {
        let open = |name: &str| -> Result<Topic> {
            let topic = engine.topic(name).open()?;
            topic.create_subscription(SUBSCRIPTION, InitialPosition::Earliest)?;
            Ok(topic)
        };
        let transfers = open("transfers")?;
        transfers.update_policy(|it| it.deduplication_enabled = true)?;
        Ok(Bank {
            engine,
            backlog: AtomicI64::new(transfers.subscriptions()?[0].backlog_entries as i64),
            transfers,
            outputs: [open("debits")?, open("credits")?, open("audit")?],
        })
    }

    /// Orders transfers and posts them on four workers, until `stop` is set or a call fails. Prints
    /// `posted N` for some of those whose writes are durable.
    pub(crate) fn run(&self, stop: &AtomicBool) -> Result<()> {
        let stop_all = |result: Result<()>| result.inspect_err(|_| stop.store(true, Relaxed));
        std::thread::scope(|scope| {
            let workers = [(); 4].map(|()| scope.spawn(|| stop_all(self.work(stop))));
            stop_all(self.order(stop))?;
            workers.into_iter().try_for_each(|it| it.join().unwrap())
        })
    }

    fn order(&self, stop: &AtomicBool) -> Result<()> {
        let mut producer = self.transfers.producer().name("teller").open()?;
        let mut transfer = producer.last_sequence().map_or(0, |it| it + 1);
        while !stop.load(Relaxed) {
            if self.backlog.load(Relaxed) >= BACKLOG_MAX {
                producer.flush()?;
                std::thread::park_timeout(POLL);
                continue;
            }
            let (payload, account) = (
                Posting {
                    transfer,
                    attempt: 0,
                }
                .encode(),
                [(transfer % ACCOUNTS) as u8],
            );
            producer.send_message(Message::new(&payload).key(&account).sequence(transfer))?;
            self.backlog.fetch_add(1, Relaxed);
            transfer += 1;
        }
        Ok(())
    }

    fn work(&self, stop: &AtomicBool) -> Result<()> {
        while !stop.load(Relaxed) {
            self.work_one_shift()?;
        }
        Ok(())
    }

    /// Joins, posts some transfers, and leaves with writes in flight.
    fn work_one_shift(&self) -> Result<()> {
        let [debits, credits, audit] = &self.outputs;
        let writer = self.engine.atomic_writer().source(&self.transfers);
        let mut writer = writer
            .destination(debits)
            .destination(credits)
            .destination(audit)
            .open()?;
        let mut consumer = self
            .transfers
            .subscribe(SUBSCRIPTION)
            .kind(SubscriptionKind::KeyShared)
            .window(32)
            .open()?;
        for _ in 0..random_below(100) {
            let Some(input) = consumer.recv_timeout(POLL)? else {
                continue;
            };
            let posting = Posting {
                attempt: random_below(u64::MAX),
                ..Posting::decode(input.messages().next().ok_or("an empty entry")?.payload)
            };
            let (mut write, payload) = (writer.write()?, posting.encode());
            for topic in [debits, credits]
                .into_iter()
                .chain(vec![audit; posting.audit_entries()])
            {
                write.send(topic, &payload[..])?;
            }
            write.ack(input)?;
            let receipt = write.commit();
            self.backlog.fetch_sub(1, Relaxed);
            if random_below(16) == 0 {
                receipt.wait()?;
                println!("posted {}", posting.transfer);
            }
        }
        Ok(())
    }

    /// Checks that each transfer has one complete set of outputs or is in the backlog, and that those of
    /// an account were posted in order. Nothing else may use the bank meanwhile.
    ///
    /// If it `clears` the outputs, the next audit takes its result as `cleared` and reads only newer ones.
    pub(crate) fn audit(&self, cleared: &Books, clears: bool) -> Result<Books> {
        let last = self
            .transfers
            .producer()
            .name("teller")
            .open()?
            .last_sequence();
        let ordered = last.map_or(0, |it| it + 1);
        let unposted = BTreeSet::from_iter(
            read_backlog(&self.transfers, false)?
                .iter()
                .map(|it| it.transfer),
        );
        let [debits, credits, audit] = self.outputs.each_ref().map(|it| read_backlog(it, clears));
        let debits = debits?;

        // A write appends to all of its topics at once, so they have the same order.
        assert_same("credits", credits?, debits.iter().copied());
        assert_same(
            "audit entries",
            audit?,
            debits.iter().flat_map(|&it| vec![it; it.audit_entries()]),
        );
        let mut found = Vec::from_iter(
            debits
                .iter()
                .map(|it| it.transfer)
                .chain(unposted.iter().copied()),
        );
        let mut latest = BTreeMap::new();
        for &transfer in &found {
            let previous = latest.insert(transfer % ACCOUNTS, transfer);
            assert!(
                previous < Some(transfer),
                "transfer {transfer} follows {previous:?}"
            );
        }
        found.sort_unstable();
        assert!(
            ordered >= cleared.ordered,
            "{ordered} transfers after {}",
            cleared.ordered
        );
        assert_same(
            "transfers",
            found,
            cleared
                .unposted
                .iter()
                .copied()
                .chain(cleared.ordered..ordered),
        );
        Ok(Books { ordered, unposted })
    }
}

/// Reports only the first difference, because the lists are long.
fn assert_same<T: PartialEq + std::fmt::Debug>(
    what: &str,
    found: Vec<T>,
    mut expected: impl Iterator<Item = T>,
) {
    for item in found.into_iter().map(Some).chain([None]) {
        assert_eq!(item, expected.next(), "{what}");
    }
}

fn read_backlog(topic: &Topic, acks: bool) -> Result<Vec<Posting>> {
    let mut consumer = topic.subscribe(SUBSCRIPTION).on_drop(OnDrop::Keep).open()?;
    let mut postings = Vec::new();
    for _ in 0..topic.subscriptions()?[0].backlog_entries {
        let entry = consumer
            .recv_timeout(LONG)?
            .ok_or("an entry of the backlog does not arrive")?;
        postings.extend(entry.messages().map(|it| Posting::decode(it.payload)));
        if acks {
            entry.ack();
        }
    }
    consumer.close()?;
    Ok(postings)
}
