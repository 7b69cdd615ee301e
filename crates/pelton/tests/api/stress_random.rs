//! A stress test of the public API with real threads and a small memory limit.
//!
//! ```text
//! producers --> "in" --stage--> "out" --> consumer
//!                 '--> consumer, and subscriptions that come and go
//! ```
//!
//! While the producers send, another thread opens and closes the shared tails: it changes policies,
//! subscribes, opens producers and moves the topics. The consumers check every payload and its order.
//! At the end, the receipts and the counters must match what they have received.
//!
//! `PELTON_SIM_SEEDS=N` runs N seeds, and `PELTON_SIM_SEED=N` repeats one. A seed fixes the steps, but
//! not the timing.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel, sync_channel};
use std::thread::{Scope, ScopedJoinHandle, scope};
use std::time::Duration;

use pelton::consumers::{Entry, Select};
use pelton::error::{ErrorKind, StageError};
use pelton::policy::DispatchRate;
use pelton::{
    Consumer, Durability, Engine, HandlerDelivery, HandlerGuard, Message, Policy, Position,
    Producer, Receipt, RecvError, Topic, Verdict,
};

use crate::common::{LONG, Random, block_on, check_cases, eventually, submit_policy};
use crate::failed::Failed;
use crate::mappable::mappable_dir;
use crate::snapshot::Stats;
use crate::volume::volume;

/// Two threads that only send, and the one that takes the steps.
const SENDERS: usize = 3;
/// A payload starts with its sender and its number.
const HEADER_BYTES: usize = 9;
/// A deadline that no run reaches.
const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn every_message_arrives_once_and_in_order_while_tails_open_and_close() {
    check_cases(|seed| run(seed, false, tempfile::tempdir().unwrap().path()));
}

#[test]
fn every_message_arrives_once_and_in_order_while_mapped_tails_open_and_close() {
    // A run on a disk takes longer, so there is one for every third seed.
    check_cases(|seed| {
        if seed % 3 == 0
            && let Some(directory) = mappable_dir()
        {
            run(seed / 3, true, directory.path());
        }
    });
}

fn step_count() -> usize {
    volume(6, 20)
}

fn run(seed: u64, is_mapped: bool, directory: &Path) {
    let mut random = Random(seed);
    let setup = Setup::choose(seed, is_mapped, &mut random);
    let (engine, received) = (&setup.open_engine(directory), &AtomicUsize::new(0));
    scope(|threads| {
        let (running, ended) = channel::<()>();
        spawn(threads, engine, move || {
            let _running = running;
            scope(|threads| run_pipeline(threads, engine, setup, random, received));
        });
        // The other threads block without a timeout, as programs do. A consumer with a window of 1 waits
        // for the scheduler twice for each entry, so on a busy host only a lack of progress is a hang.
        while ended.recv_timeout(LONG) == Err(RecvTimeoutError::Timeout) {
            if received.swap(0, Ordering::Relaxed) == 0 {
                let reasons = engine.explain();
                engine.abort();
                panic!("seed {seed} hangs with {setup:?}: {reasons:#?}");
            }
        }
    });
}

#[derive(Clone, Copy, Debug)]
enum StageKind {
    Handler,
    ExactlyOnceHandler,
    Thread,
}

/// What stays the same during a run.
#[derive(Clone, Copy, Debug)]
struct Setup {
    stage: StageKind,
    payload_bytes_max: usize,
    entries_per_step: usize,
    durability: Durability,
    is_mapped: bool,
    shards: usize,
    // Each of these may keep a tail closed, so some runs go without it.
    has_rates: bool,
    has_deadlines: bool,
    has_deduplication: bool,
    has_quotas: bool,
}

impl Setup {
    fn choose(seed: u64, is_mapped: bool, random: &mut Random) -> Setup {
        // Any nine consecutive seeds have every kind of stage with every size.
        let stages = [
            StageKind::Handler,
            StageKind::ExactlyOnceHandler,
            StageKind::Thread,
        ];
        // A mapped tail rarely opens among large entries, because it waits until they are written.
        let sizes = match is_mapped {
            true => [(100, 200), (2_000, 100), (17_000, 30)],
            false => [(100, 200), (20_000, 30), (130_000, 8)],
        };
        let (payload_bytes_max, entries_per_step) = sizes[seed as usize / 3 % 3];
        Setup {
            stage: stages[seed as usize % 3],
            payload_bytes_max,
            entries_per_step,
            durability: match is_mapped || seed % 10 == 9 {
                true => Durability::Written,
                false => Durability::Memory,
            },
            is_mapped,
            shards: 1 + random.below(2),
            has_rates: random.one_in(2),
            has_deadlines: random.one_in(2),
            has_deduplication: random.one_in(2),
            has_quotas: random.one_in(2),
        }
    }

    fn open_engine(&self, directory: &Path) -> Engine {
        let builder = match self.durability {
            Durability::Memory => Engine::in_memory().memory_backlog_bytes(1 << 20),
            _ => (Engine::builder(directory).segment_bytes(1 << 20)).tail_bytes(1 << 20),
        };
        let builder = builder.shards(self.shards).mapped_tail(self.is_mapped);
        builder.open().unwrap()
    }

    /// Returns a policy that may delay messages, but loses none.
    fn choose_policy(&self, random: &mut Random) -> Policy {
        let mut policy = Policy::default();
        let rate = DispatchRate {
            burst_messages: Some(1 + random.below(200) as u64),
            ..DispatchRate::messages_per_second(100_000)
        };
        if self.has_rates && random.one_in(2) {
            policy.dispatch_rate = rate;
        }
        if self.has_rates && random.one_in(2) {
            policy.subscription_dispatch_rate = rate;
        }
        if self.has_deadlines && random.one_in(2) {
            policy.max_delivery_lag_millis = HOUR.as_millis() as u64;
        }
        if self.has_quotas && random.one_in(2) {
            policy.backlog_quota.limit_size = 1 << (12 + random.below(8));
        }
        policy.deduplication_enabled = self.has_deduplication && random.one_in(2);
        policy
    }
}

/// Starts a thread that stops the engine if it panics, so that the others end too.
fn spawn<'s, T: Send + 's>(
    threads: &'s Scope<'s, '_>,
    engine: &'s Engine,
    work: impl FnOnce() -> T + Send + 's,
) -> ScopedJoinHandle<'s, T> {
    threads.spawn(move || {
        let _guard = AbortOnPanic(engine);
        work()
    })
}

struct AbortOnPanic<'a>(&'a Engine);

impl Drop for AbortOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.abort();
        }
    }
}

fn run_pipeline<'s>(
    threads: &'s Scope<'s, '_>,
    engine: &'s Engine,
    setup: Setup,
    mut random: Random,
    received: &'s AtomicUsize,
) {
    let _guard = AbortOnPanic(engine);
    let open = |name| engine.topic(name).durability(setup.durability).open();
    let topics = ["in", "out"].map(|name| open(name).unwrap());
    let [input, output] = &topics;
    let receivers = topics.each_ref().map(|topic| {
        let window = [1, 16, 1_000][random.below(3)];
        let consumer = topic.subscribe("check").window(window).open().unwrap();
        let random = random.fork();
        spawn(threads, engine, move || receive(consumer, random, received))
    });
    let _handler = start_stage(threads, engine, setup.stage, &topics);
    let senders = [0, 1].map(|id| {
        let sender = Sender::open(input, id, setup, random.fork());
        let (step, steps) = sync_channel(0);
        (
            step,
            spawn(threads, engine, move || sender.send_each_step(steps)),
        )
    });
    let mut steps = Steps {
        engine,
        topics: &topics,
        sender: Sender::open(input, 2, setup, random.fork()),
        setup,
        random,
        expired: 0,
    };
    for _ in 0..step_count() {
        senders.iter().for_each(|(step, _)| step.send(()).unwrap());
        steps.take_one();
    }

    let [first, second] = senders.map(|(step, thread)| {
        drop(step);
        thread.join().unwrap()
    });
    let (receipts, expired) = ([first, second, steps.sender.close()], steps.expired);
    input.terminate().unwrap();
    eventually(engine, ("in", "stage"), |it| it.backlog_entries == 0);
    output.terminate().unwrap();
    let [direct, forwarded] = receivers.map(|it| it.join().unwrap());
    assert!(direct == receipts, "positions differ from the receipts");
    let counts = receipts.each_ref().map(Vec::len);
    assert_eq!(forwarded.each_ref().map(Vec::len), counts);
    check_counters(engine, counts.iter().sum::<usize>() as u64, expired);
}

fn check_counters(engine: &Engine, messages: u64, expired: u64) {
    let stats = engine.stats().unwrap();
    for (topic, expired) in [("in", expired), ("out", 0)] {
        let topic = stats.topic(topic).unwrap();
        assert_eq!(topic.messages, messages + expired, "{topic:?}");
        for it in &topic.subscriptions {
            let counted = (it.delivered_messages, it.deadline_dropped_messages);
            assert_eq!(counted, (messages, expired), "{it:?}");
            assert_eq!(it.acked_messages, messages, "{it:?}");
            let left = [it.backlog_messages, it.backlog_bytes, it.unacked_messages];
            assert_eq!(left, [0; 3], "{it:?}");
        }
    }
}

fn start_stage<'s>(
    threads: &'s Scope<'s, '_>,
    engine: &'s Engine,
    kind: StageKind,
    [input, output]: &[Topic; 2],
) -> Option<HandlerGuard> {
    let (subscribe, mut to) = (input.subscribe("stage"), output.forwarder().unwrap());
    if let StageKind::Thread = kind {
        let mut stage = subscribe.exactly_once().open().unwrap();
        spawn(threads, engine, move || {
            loop {
                match stage.recv() {
                    Ok(entry) => {
                        entry.forward_entry(&mut to).unwrap();
                        entry.ack();
                    }
                    Err(StageError::Recv(RecvError::EndOfTopic { .. })) => return,
                    Err(error) => panic!("{error}"),
                }
            }
        });
        return None;
    }
    let relay = move |entry: &HandlerDelivery<'_>| {
        entry.forward_entry(&mut to).unwrap();
        Verdict::Ack
    };
    let guard = match kind {
        StageKind::Handler => subscribe.handler(relay),
        _ => subscribe.exactly_once().handler(relay),
    };
    Some(guard.unwrap())
}

fn payload(sender: usize, number: usize, bytes: usize) -> Vec<u8> {
    let mut payload = vec![(sender + 3 * number + bytes) as u8; HEADER_BYTES + bytes];
    payload[0] = sender as u8;
    payload[1..HEADER_BYTES].copy_from_slice(&(number as u64).to_le_bytes());
    payload
}

/// Checks a payload, and returns its sender and its number.
fn parse(received: &[u8]) -> (usize, usize) {
    let sender = usize::from(received[0]);
    let number = u64::from_le_bytes(received[1..HEADER_BYTES].try_into().unwrap()) as usize;
    let is_intact = received == payload(sender, number, received.len() - HEADER_BYTES);
    assert!(is_intact, "message {number} of sender {sender} is damaged");
    (sender, number)
}

/// Receives until the end of the topic. Returns the position of each message, by sender.
fn receive(
    mut consumer: Consumer,
    mut random: Random,
    count: &AtomicUsize,
) -> [Vec<Position>; SENDERS] {
    let (mut positions, mut last) = ([const { Vec::new() }; SENDERS], None);
    let mut check = |entry: Entry<'_>| {
        assert!(last.replace(entry.position()) < last);
        count.fetch_add(1, Ordering::Relaxed);
        for message in entry.messages() {
            let (sender, number) = parse(message.payload);
            assert_eq!(number, positions[sender].len(), "from sender {sender}");
            positions[sender].push(entry.position());
        }
    };
    let mut deliveries = Vec::new();
    loop {
        let received = match random.below(3) {
            0 => consumer.for_each(50, |entry| {
                check(entry);
                Verdict::Ack
            }),
            kind => consumer.recv().map(|first| {
                let ready = std::iter::from_fn(|| consumer.try_recv().ok()?);
                deliveries.push(first);
                deliveries.extend(ready.take(if kind == 1 { 49 } else { 0 }));
                deliveries.len()
            }),
        };
        for delivery in deliveries.drain(..) {
            check(delivery.entry());
            delivery.ack();
        }
        match received {
            Ok(_) => {}
            Err(RecvError::EndOfTopic { .. }) => return positions,
            Err(error) => panic!("{error}"),
        }
    }
}

struct Sender {
    id: usize,
    producer: Producer,
    /// Opens the next producer, if this one has stopped.
    builder: pelton::producers::ProducerBuilder,
    setup: Setup,
    random: Random,
    /// Each entry with its number of messages.
    receipts: Vec<(Receipt, usize)>,
    messages: usize,
}

impl Sender {
    fn open(topic: &Topic, id: usize, setup: Setup, mut random: Random) -> Sender {
        let queue = [4, 64, 1_024][random.below(3)];
        let producer = topic.producer().name(format!("sender-{id}")).queue(queue);
        Sender {
            id,
            producer: producer.clone().open().unwrap(),
            builder: producer,
            setup,
            random,
            receipts: Vec::new(),
            messages: 0,
        }
    }

    fn send_each_step(mut self, steps: Receiver<()>) -> Vec<Position> {
        for () in steps {
            // Options come in stretches, between which plain messages can open the tail again.
            let has_deadline = self.setup.has_deadlines && self.random.one_in(3);
            let is_numbered = self.setup.has_deduplication && self.random.one_in(3);
            for _ in 0..self.setup.entries_per_step {
                match self.random.one_in(10) {
                    true => self.send_batch(),
                    false => self.send_one(has_deadline, is_numbered),
                }
            }
        }
        self.close()
    }

    fn send_one(&mut self, has_deadline: bool, is_numbered: bool) {
        let bytes = self.random.below(self.setup.payload_bytes_max);
        let payload = payload(self.id, self.messages, bytes);
        let mut message = Message::new(&payload);
        if has_deadline {
            message = message.deadline_after(HOUR);
        }
        let numbered = is_numbered.then(|| {
            self.producer
                .send_message(message.sequence(self.messages as u64))
        });
        let receipt = match numbered {
            None => self.producer.send_message(message).unwrap(),
            // Another thread switches deduplication on and off.
            Some(Err(pelton::error::SendError::NoDeduplication { .. })) => {
                self.producer.flush().unwrap();
                // The name is free only once the old producer is dropped.
                self.producer = self.builder.clone().name("").open().unwrap();
                self.producer = self.builder.clone().open().unwrap();
                self.producer.send_message(message).unwrap()
            }
            Some(sent) => sent.unwrap(),
        };
        self.record(receipt, 1);
    }

    fn send_batch(&mut self) {
        let numbers = self.messages..self.messages + 2 + self.random.below(8);
        let payloads =
            Vec::from_iter(numbers.map(|it| payload(self.id, it, self.random.below(50))));
        let receipt = self.producer.send_batch(payloads.iter().map(Message::new));
        self.record(receipt.unwrap(), payloads.len());
    }

    fn record(&mut self, receipt: Receipt, messages: usize) {
        self.receipts.push((receipt, messages));
        self.messages += messages;
    }

    /// Returns the position of each message.
    fn close(self) -> Vec<Position> {
        self.producer.close().unwrap();
        let positions = |(receipt, messages): &(Receipt, usize)| {
            std::iter::repeat_n(receipt.wait().unwrap(), *messages)
        };
        self.receipts.iter().flat_map(positions).collect()
    }
}

/// Changes the topics while the producers send.
struct Steps<'a> {
    engine: &'a Engine,
    topics: &'a [Topic; 2],
    sender: Sender,
    setup: Setup,
    random: Random,
    /// The messages that were sent after their deadline.
    expired: u64,
}

impl Steps<'_> {
    fn take_one(&mut self) {
        let topic = &self.topics[self.random.below(2)];
        let moving = (self.setup.shards > 1 && self.random.one_in(4)).then(|| {
            let to = 1 - topic.shard() as u32;
            self.engine.begin_move_topic(topic.name(), to, "test")
        });
        match self.random.below(10) {
            0 | 1 => self.subscribe_before_a_send(),
            2 => drop(topic.forwarder().unwrap()),
            3 => drop((self.engine.stats().unwrap(), self.engine.explain().unwrap())),
            4 if self.setup.has_deduplication => self.send_a_duplicate(),
            5 if self.setup.has_deadlines => self.send_an_expired_message(),
            _ => {
                let policy = self.setup.choose_policy(&mut self.random);
                topic.update_policy(|it| it.clone_from(&policy)).unwrap();
            }
        }
        match moving.map(|it| it.wait().unwrap()) {
            // The other shard's memory may be full.
            Some(Err(error)) if error.failed_with(ErrorKind::Refused, "it stays where it was") => {}
            None | Some(Ok(_)) => {}
            Some(Err(error)) => panic!("{error}"),
        }
    }

    /// Each new subscription must get a message that is sent after it was begun.
    fn subscribe_before_a_send(&mut self) {
        let topic = &self.topics[0];
        let is_cheap = self.setup.durability == Durability::Memory;
        let count = if is_cheap && self.random.one_in(2) {
            40
        } else {
            2
        };
        let names = Vec::from_iter((0..count).map(|it| format!("late-{it}")));
        let subscribing = Vec::from_iter(names.iter().map(|it| topic.subscribe(it).begin()));
        let first = self.sender.messages;
        self.sender.send_one(false, false);
        let mut consumers = Vec::from_iter(
            subscribing
                .into_iter()
                .map(|it| it.wait().unwrap().unwrap()),
        );
        // A subscription that has missed the first message then fails without a timeout.
        self.sender.send_one(false, false);

        // All go on reading, because the backlog of one could keep the message from the others.
        let (mut select, mut next) = (Select::new(), vec![first; count]);
        while next.contains(&first) {
            let (index, message) = select.recv_message(&mut consumers).unwrap();
            let (sender, number) = parse(message.payload());
            // A subscribe may overtake the sends that were queued before it.
            if sender == self.sender.id && number >= first {
                assert_eq!(
                    number, next[index],
                    "a send has overtaken subscribe {index}"
                );
                next[index] += 1;
            }
            message.ack();
        }
        drop(consumers);
        names.iter().for_each(|it| topic.unsubscribe(it).unwrap());
    }

    /// Both copies must follow the policy that was begun before them.
    fn send_a_duplicate(&mut self) {
        let mut policy = self.setup.choose_policy(&mut self.random);
        policy.deduplication_enabled = true;
        let setting = submit_policy(&self.topics[0], policy, |read| drop(read.wait()));
        let copy = Message::from("a duplicate").sequence(self.sender.messages as u64);
        self.sender.send_one(false, true);
        let receipt = self.sender.producer.send_message(copy).unwrap();
        assert_eq!(receipt.wait().unwrap(), Position::NOWHERE);
        block_on(setting).unwrap();
    }

    fn send_an_expired_message(&mut self) {
        let message = Message::from("an expired message").deadline_ms(1);
        let receipt = self.sender.producer.send_message(message).unwrap();
        receipt.wait().unwrap();
        self.expired += 1;
    }
}
