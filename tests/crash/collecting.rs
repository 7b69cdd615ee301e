//! The child's workload for collection: a slow and a delayed topic beside a hot one, in a log so short
//! that packs are written, merged and moved all the time.

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::{Delivery, Engine, Message, Receipt, SubscriptionKind};

use crate::child::{TOPIC, number, payload, subscribe_to};
use crate::failed::Failed;
use crate::first_message::FirstMessage;

pub(crate) const TOPICS: [&str; 3] = [TOPIC, "slow", "delayed"];
/// The slow topic's acks lag by this many of its messages, which is longer than the log.
const SLOW_LAG: usize = 100;

/// Prints the same lines as the plain workload. It adds `f` when a pack is freed, and `l` when one
/// is linked into another shard.
pub(crate) fn run(engine: &Engine, first: u64) {
    let kinds = [
        SubscriptionKind::Exclusive,
        SubscriptionKind::Exclusive,
        SubscriptionKind::Shared,
    ];
    let mut consumers = [0, 1, 2].map(|index| subscribe_to(engine, TOPICS[index], kinds[index]));
    let topics = TOPICS.map(|name| engine.topic(name).open().expect("the topic opens"));
    let mut producers = topics
        .each_ref()
        .map(|it| it.producer().open().expect("it attaches"));
    let mut owed: VecDeque<(u64, Receipt)> = VecDeque::new();
    let mut held: VecDeque<Delivery> = VecDeque::new();
    let (mut acked, mut moving, mut packs) = (Vec::new(), None, Packs::new());
    for next in first.. {
        let payload = payload(next);
        let message = Message::new(&payload);
        let (index, message) = match next % 32 {
            // These are never acked, so a pack is freed only by a merge or a move.
            0 => (2, message.deliver_after(Duration::from_secs(86_400))),
            16 => (2, message.deliver_after(Duration::from_millis(next % 500))),
            rest => (usize::from(rest % 4 == 1), message),
        };
        let receipt = producers[index].send_message(message);
        owed.push_back((next, receipt.expect("send succeeds")));
        while owed.len() > (next % 16) as usize {
            let (number, receipt) = owed.pop_front().expect("not empty");
            receipt.wait().expect("it becomes durable");
            println!("r {number}");
        }
        for (index, consumer) in consumers.iter_mut().enumerate() {
            while let Some(mut delivery) = consumer.try_recv().expect("the consumer is open") {
                if index == 1 {
                    held.push_back(delivery);
                    if held.len() <= SLOW_LAG {
                        continue;
                    }
                    delivery = held.pop_front().expect("not empty");
                }
                let number = number(delivery.payload()).expect("an intact payload");
                // A later run acks most of what this one leaves.
                if (number + first).is_multiple_of(23) {
                    delivery.keep();
                } else {
                    println!("i {number}");
                    delivery.ack();
                    acked.push(number);
                }
            }
        }
        if next.is_multiple_of(32) {
            for consumer in &mut consumers {
                consumer.flush_acks().expect("the acks become durable");
            }
            acked.drain(..).for_each(|number| println!("a {number}"));
            packs = report_packs(engine.dir().expect("it has one"), &packs, next);
        }
        // A topic has to stay on a shard for a while, or it is never packed.
        if engine.shards() > 1 && next.is_multiple_of(128) && moving.is_none() {
            let topic = &topics[(next / 128 % 3) as usize];
            moving = Some(engine.begin_move_topic(topic.name(), 1 - topic.shard() as u32, "crash"));
        }
        if let Some(moved) = moving.as_mut().and_then(|it| it.try_take()) {
            moving = None;
            match moved {
                Ok(_) => println!("m {next}"),
                Err(error) => assert!(
                    error.failed_with(ErrorKind::Refused, "it stays where it was"),
                    "{error}"
                ),
            }
        }
    }
}

/// The inode and modification time of each pack, by path.
type Packs = BTreeMap<std::path::PathBuf, (u64, i64)>;

fn report_packs(dir: &Path, before: &Packs, next: u64) -> Packs {
    let list = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let files = list(dir).flat_map(|shard| list(&shard.path()));
    let files = files.filter(|file| file.file_name().to_string_lossy().starts_with("pack-"));
    let now = Packs::from_iter(files.filter_map(|file| {
        let metadata = file.metadata().ok()?;
        Some((file.path(), (metadata.ino(), metadata.mtime_nsec())))
    }));
    if before.keys().any(|path| !now.contains_key(path)) {
        println!("f {next}");
    }
    let mut added = now.iter().filter(|(path, _)| !before.contains_key(*path));
    if added.any(|(_, file)| before.values().any(|other| other == file)) {
        println!("l {next}");
    }
    now
}
