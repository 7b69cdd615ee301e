//! The random steps of a run, and its final check.

use std::thread;
use std::time::Duration;

use fastrand::Rng;
use pelton_testkit::{PollingClient, State};
use pelton_wire::commands::SubType;
use serde_json::{Value, json};

use super::check::{DRAIN, QUOTA, check};
use super::consumer::{Acks, Consumer, Options};
use super::message::{Layout, Schema};
use super::topic::Topic;
use super::world::{Counts, MESSAGE_BYTES_MAX, SEGMENT_BYTES, World};

const STEPS_PER_RUN: usize = 30;
const PARTITIONS_MAX: usize = 4;
const SUBSCRIPTIONS_MAX: usize = 3;
const LARGE_MESSAGE: usize = MESSAGE_BYTES_MAX / 4 * 3;

type Action = fn(&mut Step<'_>);

/// Name, weight and action of each kind of step.
const KINDS: [(&str, usize, Action); 16] = [
    ("consume", 6, |step| step.restart_consumer()),
    ("disconnect", 5, |step| step.disconnect()),
    ("kill", 2, |step| step.world.kill()),
    ("restart", 1, |step| step.world.restart()),
    ("unload", 3, |step| step.unload()),
    ("skip", 1, |step| step.skip()),
    ("policy", 4, |step| step.set_policy()),
    ("fill disk", 2, |step| step.fill_disk()),
    ("free disk", 2, |step| step.world.free_disk()),
    ("raise partitions", 2, |step| step.raise_partitions()),
    ("subscribe", 2, |step| step.subscribe()),
    ("unsubscribe", 1, |step| step.unsubscribe()),
    ("delete topic", 1, |step| step.delete_topic()),
    ("quota", 2, |step| step.set_quota()),
    ("schema", 1, |step| step.upload_schema()),
    ("back up", 2, |step| step.back_up_and_restore()),
];

/// This many of the first kinds change nothing in a [`Topic`], so that it stays true when they are undone.
const UNDOABLE_KINDS: usize = 7;

const DEAD_LETTER: (&str, &str) = (
    "deadLetter",
    r#"{"maxRedeliverCount":1,"initialSubscription":"letters"}"#,
);

/// Policies that must not cost a message.
const POLICIES: [(&str, &str); 11] = [
    (
        "retention",
        r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":1}"#,
    ),
    ("messageTTL", "86400"),
    (
        "dispatchRate",
        r#"{"dispatchThrottlingRateInMsg":5000,"burstInMsg":10}"#,
    ),
    (
        "subscriptionDispatchRate",
        r#"{"dispatchThrottlingRateInByte":10000000,"burstInByte":5000}"#,
    ),
    ("publishRate", r#"{"publishThrottlingRateInMsg":50}"#),
    ("dispatcherMaxReadBatchSize", "2"),
    ("maxUnackedMessagesOnConsumer", "1"),
    ("maxUnackedMessagesOnConsumer", "4"),
    ("maxUnackedMessagesOnConsumer", "20"),
    ("maxUnackedMessagesOnSubscription", "3"),
    DEAD_LETTER,
];

/// Runs one seed, and panics if the server breaks a guarantee.
pub(super) fn run(seed: u64) -> Counts {
    let mut rng = Rng::with_seed(seed);
    let durability = rng.choice(["synced", "synced", "written"]).unwrap();
    let disk = rng.choice(["auto", "pread"]).unwrap();
    let flags = format!(
        "--shards={} --durability={durability} --disk={disk}",
        rng.u8(1..=2)
    );
    let world = &mut World::new(seed, &flags);
    // Each run leaves out some kinds of steps, so that one kind cannot always mask another's fault.
    let enabled = KINDS.map(|_| rng.u8(..3) > 0);
    let chunks = rng.u8(..3) > 0;
    let weighted: Vec<_> = (0..KINDS.len())
        .flat_map(|kind| vec![kind; KINDS[kind].1])
        .collect();
    for index in 0..world.topics.len() {
        Step::new(world, index, chunks, rng.fork()).create_topic();
    }
    for _ in 0..STEPS_PER_RUN {
        let index = rng.usize(..world.topics.len());
        let kind = *rng.choice(&weighted).unwrap();
        let mut step = Step::new(world, index, chunks, rng.fork());
        step.send();
        if enabled[kind] {
            step.act(kind);
        }
    }
    check(world, &mut rng);
    std::mem::take(&mut world.cx.counts)
}

/// One step, aimed at one partition of one topic.
struct Step<'a> {
    world: &'a mut World,
    index: usize,
    partition: usize,
    chunks: bool,
    rng: Rng,
}

impl Step<'_> {
    fn new(world: &mut World, index: usize, chunks: bool, mut rng: Rng) -> Step<'_> {
        let partition = rng.usize(..world.topics[index].partitions.len().max(1));
        Step {
            world,
            index,
            partition,
            chunks,
            rng,
        }
    }

    fn act(&mut self, kind: usize) {
        let (name, _, action) = KINDS[kind];
        let partition = self.partition_name();
        self.world.trace(&format!("{name}: {partition}"));
        self.world.cx.counts.add(name);
        action(self);
    }

    fn topic(&mut self) -> &mut Topic {
        &mut self.world.topics[self.index]
    }

    fn path(&mut self, rest: &str) -> String {
        format!("{}/{rest}", self.topic().name)
    }

    fn partition_name(&self) -> String {
        self.world.topics[self.index].partitions[self.partition]
            .name
            .clone()
    }

    fn consumer(&mut self) -> Option<(&String, &mut Consumer)> {
        self.rng
            .choice(&mut self.world.topics[self.index].partitions[self.partition].consumers)
    }

    fn queue(&mut self, producer: usize, layout: Layout, bytes: usize) {
        self.world.topics[self.index].send(
            self.partition,
            producer,
            layout,
            bytes,
            &mut self.world.cx,
        );
    }

    /// Sends a burst, which is often still in flight when the step's action follows.
    fn send(&mut self) {
        for _ in 0..self.rng.u8(1..7) {
            let layout = match self.rng.u8(..5) {
                0 | 1 if self.chunks => Layout::Chunks(self.rng.i32(2..7)),
                2 => Layout::Batch(self.rng.i32(1..5)),
                _ => Layout::Single,
            };
            let bytes = self.rng.choice([10, 10, 100, 1_000, 10_000]).unwrap();
            let producer = self.rng.usize(..2);
            self.queue(producer, layout, bytes);
        }
        self.world.try_wait(|world| {
            world.poll();
            world.connections().all(|it| it.state() != State::Opening)
        });
        (0..self.rng.u8(..4)).for_each(|_| self.world.poll());
    }

    /// Closing a connection with an open request could create a topic or subscription at any later time.
    fn finish_opening(&mut self) {
        self.world.cx.may_open = false;
        self.world.wait("open requests", |world| {
            world.connections().all(|it| it.state() != State::Opening)
        });
        self.world.cx.may_open = true;
    }

    /// Chooses how a consumer behaves, or that it is stopped.
    fn options(&mut self) -> Option<Options> {
        let shared = self
            .rng
            .choice([SubType::Shared, SubType::KeyShared])
            .unwrap();
        let choices = [
            (SubType::Exclusive, Acks::Each),
            (SubType::Exclusive, Acks::WithHoles),
            (SubType::Exclusive, Acks::Cumulative),
            (SubType::Exclusive, Acks::Cumulative),
            (shared, Acks::Each),
            (shared, Acks::WithHoles),
            (shared, Acks::WithNacks),
            (shared, Acks::WithNacks),
        ];
        let (kind, acks) = self.rng.choice(choices).unwrap();
        (self.rng.u8(..4) > 0).then_some(Options { kind, acks })
    }

    fn restart_consumer(&mut self) {
        self.finish_opening();
        let options = self.options();
        if let Some((name, consumer)) = self.consumer() {
            consumer.restart(options);
            let line = format!("  {name} {options:?}");
            self.world.trace(&line);
        }
    }

    fn disconnect(&mut self) {
        for connection in self.world.topics[self.index].connections() {
            if self.rng.bool() && connection.state() == State::Ready {
                connection.close();
            }
        }
    }

    /// Takes the free space away, then sends until the preallocated segments are used up too.
    fn fill_disk(&mut self) {
        self.world
            .disk
            .fill(self.rng.choice([0, SEGMENT_BYTES / 2]).unwrap());
        let index = self.index;
        let producer = self.rng.usize(..2);
        let refusals = self.world.cx.counts.get("refused");
        let is_refused = |world: &World| world.cx.counts.get("refused") > refusals;
        for _ in 0..4 * SEGMENT_BYTES / LARGE_MESSAGE {
            let large = self.rng.usize(LARGE_MESSAGE / 2..LARGE_MESSAGE);
            self.queue(producer, Layout::Single, large);
            self.queue(producer, Layout::Single, 10);
            let try_ping = self
                .world
                .try_wait(|world| is_refused(world) || world.topics[index].is_flushed());
            if !try_ping || is_refused(self.world) {
                break;
            }
        }
    }

    fn create_topic(&mut self) {
        let name = format!("t{}", self.index);
        let count = self.rng.usize(..3);
        match count {
            0 => self.world.require("PUT", &name, "", &[204]),
            _ => self.world.require(
                "PUT",
                &format!("{name}/partitions"),
                &count.to_string(),
                &[204],
            ),
        };
        let deduplicates = self.rng.u8(..4) > 0;
        self.world.require(
            "POST",
            &format!("{name}/deduplicationEnabled"),
            &deduplicates.to_string(),
            &[204],
        );
        *self.topic() = Topic {
            name,
            is_partitioned: count > 0,
            deduplicates,
            ..Topic::default()
        };
        self.topic().grow(count.max(1));
        for (policy, value) in [DEAD_LETTER, self.rng.choice(POLICIES).unwrap()] {
            if self.rng.u8(..3) > 0 {
                let path = self.path(policy);
                self.world.require("POST", &path, value, &[204]);
            }
        }
        if self.rng.bool() {
            self.upload_schema();
        }
        self.subscribe();
    }

    /// Sends a request and sometimes kills the server during it. Returns the status otherwise.
    fn request_or_kill(&mut self, method: &str, path: &str, body: &str) -> Option<u16> {
        if self.rng.u8(..5) > 0 {
            return Some(self.world.request(method, path, body).0);
        }
        let _request = self.world.begin_request(method, path, body);
        thread::sleep(Duration::from_micros(self.rng.u64(..8_000)));
        self.world.cx.counts.add("kill during an admin request");
        self.world.kill();
        None
    }

    /// The partition count that the server reports, or `None` if it has no such topic.
    fn reported_partitions(&mut self) -> Option<usize> {
        let path = self.path("partitions");
        let body = self.world.require("GET", &path, "", &[200, 404]);
        let body: Value = serde_json::from_str(&body).unwrap();
        body["partitions"].as_u64().map(|count| count as usize)
    }

    fn raise_partitions(&mut self) {
        let before = self.topic().partitions.len();
        if !self.topic().is_partitioned || before == PARTITIONS_MAX {
            return;
        }
        let path = self.path("partitions");
        let wanted = self.rng.usize(before + 1..=PARTITIONS_MAX);
        let was_full = self.world.disk.is_full();
        let status = self.request_or_kill("POST", &path, &wanted.to_string());
        let count = self.reported_partitions().expect("the topic exists");
        let may_fail = status.is_none_or(|status| status != 204 && was_full);
        assert!(
            count == wanted || may_fail && count == before,
            "{count} partitions after raising {before} to {wanted}: {status:?}"
        );
        self.topic().grow(count);
    }

    /// If the topic survives, because it is in use or the server was killed, so must all its messages.
    fn delete_topic(&mut self) {
        self.finish_opening();
        self.world.cx.may_open = false;
        if self.rng.bool() {
            self.topic().connections().for_each(PollingClient::close);
        }
        let suffix = if self.topic().is_partitioned {
            "/partitions"
        } else {
            ""
        };
        let force = self.rng.bool();
        let path = format!("{}{suffix}?force={force}", self.topic().name);
        let status = self.request_or_kill("DELETE", &path, "");
        let exists = self.reported_partitions().is_some();
        assert_ne!(
            status,
            Some(if exists { 204 } else { 412 }),
            "DELETE {path}, exists afterwards: {exists}"
        );
        self.world.cx.may_open = true;
        if !exists {
            for partition in std::mem::take(self.topic()).partitions {
                self.world.cx.history.on_deleted(&partition.name);
            }
            self.create_topic();
        }
    }

    /// Creates a subscription on every partition, through a consumer or the admin interface.
    fn subscribe(&mut self) {
        let existing = self.topic().subscriptions();
        let mut names = (0..SUBSCRIPTIONS_MAX).map(|number| format!("s{number}"));
        let Some(name) = names.find(|name| !existing.contains(name)) else {
            return;
        };
        let index = self.index;
        for partition in 0..self.topic().partitions.len() {
            let path = format!(
                "{}/subscription/{name}",
                self.topic().partitions[partition].name
            );
            let start = self.rng.choice([r#""earliest""#, r#""latest""#]).unwrap();
            let is_created = self.rng.bool() && self.world.request("PUT", &path, start).0 == 204;
            let consumer = self.topic().partitions[partition]
                .consumers
                .entry(name.clone())
                .or_default();
            if !is_created {
                consumer.restart(Some(DRAIN));
                self.world.wait(&path, |world| {
                    world.topics[index].partitions[partition].consumers[&name]
                        .connection
                        .state()
                        == State::Ready
                });
                self.topic().partitions[partition]
                    .consumers
                    .insert(name.clone(), Consumer::default());
            }
            let options = self.options().filter(|_| self.rng.u8(..3) > 0);
            self.world.trace(&format!("  {path} {options:?}"));
            let consumers = &mut self.topic().partitions[partition].consumers;
            consumers.get_mut(&name).unwrap().restart(options);
        }
    }

    fn unsubscribe(&mut self) {
        self.finish_opening();
        let Some(name) = self.consumer().map(|(name, _)| name.clone()) else {
            return;
        };
        for index in 0..self.topic().partitions.len() {
            let partition = &mut self.topic().partitions[index];
            partition.consumers.remove(&name);
            let path = format!("{}/subscription/{name}?force=true", partition.name);
            self.world.require("DELETE", &path, "", &[204]);
        }
    }

    fn skip(&mut self) {
        let partition = self.partition_name();
        if let Some((name, consumer)) = self.consumer() {
            consumer.oracle.excuse_all();
            let path = format!("{partition}/subscription/{name}/skip_all");
            self.world.require("POST", &path, "", &[204]);
        }
    }

    /// Moves the partition to the other shard, or closes its clients if there is one shard.
    fn unload(&mut self) {
        let path = format!("{}/unload", self.partition_name());
        if self.request_or_kill("PUT", &path, "") == Some(204) {
            self.world.cx.counts.add("unloaded");
        }
    }

    /// Backs up, and then once or twice goes on for a few steps and restores.
    fn back_up_and_restore(&mut self) {
        self.world.back_up();
        for _ in 0..self.rng.u8(1..=2) {
            for _ in 0..self.rng.u8(1..=2) {
                let kind = self.rng.usize(..UNDOABLE_KINDS);
                self.act(kind);
                self.send();
            }
            if self.rng.bool() {
                let index = self.index;
                self.world
                    .try_wait(|world| world.topics[index].is_flushed());
            }
            self.world.restore();
            self.send();
        }
    }

    fn upload_schema(&mut self) {
        let number = self.rng.u32(..).into();
        let path = format!("/admin/v2/schemas/public/default/{}", self.path("schema"));
        let body = json!({ "type": "AVRO", "schema": Schema::definition(number) });
        let answer = self.world.require("POST", &path, &body.to_string(), &[200]);
        let answer: Value = serde_json::from_str(&answer).unwrap();
        let version = answer["version"]["version"].as_u64().expect("a version");
        self.topic().schema = Some(Schema { number, version });
        // Its consumers could not read a string in place of the number.
        let changed =
            Schema::definition(number).replace(r#""int","default":0"#, r#""string","default":"""#);
        let body = json!({ "type": "AVRO", "schema": changed });
        self.world.require("POST", &path, &body.to_string(), &[409]);
    }

    /// Sets or removes a policy.
    fn set_policy(&mut self) {
        let (name, value) = self.rng.choice(POLICIES).unwrap();
        let (method, body) = if self.rng.u8(..4) > 0 {
            ("POST", value)
        } else {
            ("DELETE", "")
        };
        let path = self.path(name);
        self.world.require(method, &path, body, &[204]);
    }

    fn set_quota(&mut self) {
        const EVICT: &str = "consumer_backlog_eviction";
        const SMALL: u64 = 50_000;
        let quotas = [
            (1 << 32, 0, EVICT),
            (1 << 32, -1, EVICT),
            (SMALL, -1, EVICT),
            (SMALL, -1, "producer_request_hold"),
            (SMALL, -1, "producer_exception"),
        ];
        let (size, age, policy) = self.rng.choice(quotas).unwrap();
        self.topic().evicts = (size, policy) == (SMALL, EVICT);
        if self.topic().evicts {
            self.topic()
                .consumers()
                .for_each(|it| it.oracle.excuse_all());
        }
        let body = format!(r#"{{"limitSize":{size},"limitTime":{age},"policy":"{policy}"}}"#);
        let path = self.path(QUOTA);
        self.world.require("POST", &path, &body, &[204]);
    }
}
