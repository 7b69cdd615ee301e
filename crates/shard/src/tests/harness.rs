//! Minimal producers and consumers built directly on the ports.

use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use crossbeam_channel::{Receiver as Bell, Sender as Ring, bounded};
use pelton_broker::flow::{Grant, Granter};
use pelton_broker::storage::{Durability, Options as LogOptions, Position};
use pelton_broker::{
    ConsumerId, OpenProducer, OpenedProducer, ProducerId, Reply, Request, Run, Subscribe,
    SubscriptionKind, TopicId,
};
use pelton_rings::{Receiver, SlotSender, slots, spsc};

use crate::{
    Arrival, ConsumerSignal, Data, EngineOptions, Handler, HandlerDelivery, Idle, Ports,
    ProducerSignal, ProducerState, Publish, PushError, RECEIPTS_PER_PAGE, ReceiptPage,
    ReceiptState, Runtime, Settlement, ShardHandle, Verdict,
};

/// Long enough for any test; only a hang reaches it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// One small in-memory shard that never spins, because tests share the CPUs.
pub(super) fn options() -> EngineOptions {
    let log = LogOptions {
        segment_bytes: 1 << 20,
        tail_bytes: 1 << 20,
        ..LogOptions::default()
    };
    EngineOptions {
        idle: Idle::Park,
        log,
        ..EngineOptions::default()
    }
}

/// Repeats `attempt` until it returns a value. It must register the waker before checking.
pub(super) fn wait_for<T>(what: &str, mut attempt: impl FnMut(&Waker) -> Option<T>) -> T {
    let (bell, waker) = waker();
    loop {
        if let Some(value) = attempt(&waker) {
            return value;
        }
        assert!(
            bell.recv_timeout(TIMEOUT).is_ok(),
            "timed out waiting for {what}"
        );
    }
}

fn waker() -> (Bell<()>, Waker) {
    struct Rings(Ring<()>);
    impl Wake for Rings {
        fn wake(self: Arc<Self>) {
            let _ = self.0.try_send(());
        }
    }
    let (ring, bell) = bounded(1);
    (bell, Waker::from(Arc::new(Rings(ring))))
}

/// Sends a request and waits for its reply.
pub(super) fn call(handle: &ShardHandle, request: Request, ports: Ports) -> crate::RequestResult {
    let from = handle
        .request(request, ports)
        .expect("the control lane has room");
    from.wait_timeout(TIMEOUT)
        .expect("an answer")
        .expect("a reply before the timeout")
}

pub(super) fn open_topic(handle: &ShardHandle, name: &str, durability: Durability) -> TopicId {
    let request = Request::open_topic(name.to_owned(), durability);
    match call(handle, request, Ports::None) {
        Ok(Reply::Topic(topic)) => topic,
        other => panic!("{other:?}"),
    }
}

/// Opens an in-memory topic and returns it with its owner's handle.
pub(super) fn memory_topic<'a>(runtime: &'a Runtime, name: &str) -> (&'a ShardHandle, TopicId) {
    let handle = runtime.handle(runtime.shard_of(name));
    (handle, open_topic(handle, name, Durability::Memory))
}

/// A producer's handle.
pub(super) struct TestProducer {
    pub(super) handle: ShardHandle,
    pub(super) id: ProducerId,
    pub(super) signal: Arc<ProducerSignal>,
    ring: SlotSender<Publish>,
    sequence: u64,
    page: Arc<ReceiptPage>,
}

/// A receipt.
pub(super) struct TestReceipt {
    page: Arc<ReceiptPage>,
    index: u8,
}

impl TestProducer {
    /// The topic's shared tail stays closed, so that it sets no timer.
    pub(super) fn open(handle: &ShardHandle, topic: TopicId, queue: usize) -> TestProducer {
        let signal = ProducerSignal::new();
        signal.tail.get_or_init(Arc::default);
        TestProducer::open_with(handle, topic, queue, signal)
    }

    pub(super) fn open_with(
        handle: &ShardHandle,
        topic: TopicId,
        queue: usize,
        signal: ProducerSignal,
    ) -> TestProducer {
        let ((ring, receiver), signal) = (slots(queue), Arc::new(signal));
        let ports = Ports::Producer {
            ring: receiver,
            signal: Arc::clone(&signal),
        };
        let request = Request::from(OpenProducer::shared(topic, "p"));
        let Ok(Reply::Producer(OpenedProducer { id, .. })) = call(handle, request, ports) else {
            panic!("no producer")
        };
        TestProducer::of(handle, id, ring, signal)
    }

    pub(super) fn of(
        handle: &ShardHandle,
        id: ProducerId,
        ring: SlotSender<Publish>,
        signal: Arc<ProducerSignal>,
    ) -> TestProducer {
        let page = Arc::new(ReceiptPage::new(Arc::clone(&signal)));
        TestProducer {
            handle: handle.clone(),
            id,
            signal,
            ring,
            sequence: 0,
            page,
        }
    }

    /// `None` if the ring is full or the producer may not publish.
    pub(super) fn try_send(&mut self, body: &[u8]) -> Option<TestReceipt> {
        if self.signal.state() != ProducerState::Open || self.ring.free() == 0 {
            return None;
        }
        let index = (self.sequence % RECEIPTS_PER_PAGE as u64) as u8;
        if index == 0 {
            self.page = Arc::new(ReceiptPage::new(Arc::clone(&self.signal)));
        }
        let page = (index == 0).then(|| Arc::clone(&self.page));
        let pushed = self.ring.push_with(|slot| {
            slot.body.resize(body.len()).copy_from_slice(body);
            slot.messages = 1;
            if let Some(page) = page {
                slot.set_page(page);
            }
        });
        assert!(pushed.is_ok());
        self.sequence += 1;
        self.handle.published(self.id.slot);
        Some(TestReceipt {
            page: Arc::clone(&self.page),
            index,
        })
    }

    /// Waits for room; `None` if the producer is closed.
    pub(super) fn send(&mut self, body: &[u8]) -> Option<TestReceipt> {
        let signal = Arc::clone(&self.signal);
        wait_for("room in the ring", |waker| {
            if let Some(receipt) = self.try_send(body) {
                return Some(Some(receipt));
            }
            signal.wait_for_space(waker);
            match signal.state() {
                ProducerState::Stopping | ProducerState::Closed => Some(None),
                _ => self.try_send(body).map(Some),
            }
        })
    }

    pub(super) fn close(&self) -> crate::ReplyFrom<crate::RequestResult> {
        let request = Request::CloseProducer { producer: self.id };
        self.handle
            .request(request, Ports::None)
            .expect("the control lane has room")
    }
}

impl TestReceipt {
    pub(super) fn wait(&self) -> ReceiptState {
        wait_for("a receipt", |waker| {
            match self.page.poll(self.index, waker) {
                ReceiptState::Pending => None,
                response => Some(response),
            }
        })
    }

    pub(super) fn get(&self) -> ReceiptState {
        self.page.get(self.index)
    }
}

/// A consumer that replenishes its window as it acks.
pub(super) struct TestConsumer {
    pub(super) handle: ShardHandle,
    pub(super) id: ConsumerId,
    pub(super) signal: Arc<ConsumerSignal>,
    pub(super) granter: Granter,
    ring: Receiver<Arrival>,
    run: Option<(Run, u32)>,
    /// Number of resets caused by seeks.
    pub(super) resets: u32,
}

/// One entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Received {
    pub(super) body: Vec<u8>,
    pub(super) position: Position,
    pub(super) redeliveries: u32,
}

impl TestConsumer {
    pub(super) fn open(handle: &ShardHandle, topic: TopicId, window: u32) -> TestConsumer {
        TestConsumer::open_named(handle, topic, "sub", SubscriptionKind::Exclusive, window)
    }

    pub(super) fn open_named(
        handle: &ShardHandle,
        topic: TopicId,
        subscription: &str,
        kind: SubscriptionKind,
        window: u32,
    ) -> TestConsumer {
        let (sender, ring) = spsc(window.next_power_of_two().max(2) as usize);
        let signal = Arc::new(ConsumerSignal::new());
        let (mut granter, account) = Granter::pair();
        let _ = granter.grant(window);
        let ports = Ports::Consumer {
            ring: sender,
            signal: Arc::clone(&signal),
        };
        let request = subscribe(topic, subscription, kind, account);
        let id = match call(handle, request, ports) {
            Ok(Reply::Consumer(id)) => id,
            other => panic!("{other:?}"),
        };
        TestConsumer {
            handle: handle.clone(),
            id,
            signal,
            granter,
            ring,
            run: None,
            resets: 0,
        }
    }

    pub(super) fn try_recv(&mut self) -> Option<Received> {
        if self.run.is_none() {
            self.run = self.next_run().map(|run| (run, 0));
        }
        let (run, next) = self.run.as_mut()?;
        let slot = run.first_slot + *next;
        let received = Received {
            body: run.block.body(slot).to_vec(),
            position: run.block.meta(slot).position,
            redeliveries: run.redeliveries,
        };
        self.granter.received(run.block.meta(slot).messages);
        *next += 1;
        if *next == run.count {
            self.run = None;
        }
        Some(received)
    }

    /// Returns the next run, switching to the new id after a seek.
    fn next_run(&mut self) -> Option<Run> {
        loop {
            let arrival = self.ring.pop();
            if self.signal.is_held_back() && self.signal.take_held_back(self.ring.len()) {
                self.handle.granted(self.id.slot);
            }
            match arrival? {
                Arrival::Run(run) => return Some(run),
                Arrival::Lease(_) => panic!("this consumer accepts no leases"),
                Arrival::Reset { becomes, granter } => {
                    self.id = becomes;
                    self.granter = granter;
                    self.resets += 1;
                }
            }
        }
    }

    /// Waits for an entry; `None` if the consumer is closed.
    pub(super) fn recv(&mut self) -> Option<Received> {
        let signal = Arc::clone(&self.signal);
        wait_for("a delivery", |waker| {
            if let Some(received) = self.try_recv() {
                return Some(Some(received));
            }
            signal.wait_for_delivery(waker);
            match self.try_recv() {
                None if signal.closed().is_some() => Some(None),
                None => None,
                received => Some(received),
            }
        })
    }

    /// Acks and grants one message again.
    pub(super) fn ack(&mut self, received: &Received) {
        self.push(Data::new(self.id, Settlement::Ack(received.position)));
        self.grant(1);
    }

    pub(super) fn grant(&mut self, messages: u32) {
        if self.granter.grant(messages) == Grant::Ring {
            self.handle.granted(self.id.slot);
        }
    }

    pub(super) fn push(&self, mut data: Data) {
        while let Err(error) = self.handle.data(data) {
            let PushError::Full(back) = error else { return };
            data = back;
            std::thread::yield_now();
        }
    }
}

pub(super) fn subscribe(
    topic: TopicId,
    subscription: &str,
    kind: SubscriptionKind,
    account: pelton_broker::flow::Account,
) -> Request {
    Request::from(Subscribe {
        kind,
        consumer: "c".to_owned(),
        ..Subscribe::shared(topic, subscription, account)
    })
}

/// Attaches a handler with a window of `window` messages.
pub(super) fn open_handler(
    handle: &ShardHandle,
    topic: TopicId,
    window: u32,
    handler: Box<dyn FnMut(&HandlerDelivery<'_>) -> Verdict + Send>,
) -> (ConsumerId, Arc<ConsumerSignal>) {
    let signal = Arc::new(ConsumerSignal::new());
    let (mut granter, account) = Granter::pair();
    let _ = granter.grant(window);
    let ports = Ports::Handler {
        handler: Handler::new(handler),
        granter,
        rewinds: false,
        signal: Arc::clone(&signal),
    };
    let request = subscribe(topic, "handler", SubscriptionKind::Exclusive, account);
    match call(handle, request, ports) {
        Ok(Reply::Consumer(id)) => (id, signal),
        other => panic!("{other:?}"),
    }
}

/// Attaches a handler that blocks the shard on its first entry. The receiver signals when it has
/// blocked; dropping the sender releases it.
pub(super) fn open_stalled_handler(
    handle: &ShardHandle,
    topic: TopicId,
    window: u32,
) -> (Ring<()>, Bell<()>) {
    let (go, wait) = bounded::<()>(0);
    let (entered, is_in) = bounded(1);
    let mut stood = false;
    let stand = Box::new(move |_: &HandlerDelivery<'_>| {
        if !std::mem::replace(&mut stood, true) {
            entered.send(()).unwrap();
            let _ = wait.recv_timeout(TIMEOUT);
        }
        Verdict::Ack
    });
    open_handler(handle, topic, window, stand);
    (go, is_in)
}

pub(super) fn spawn<T: Send + 'static>(
    body: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    pelton_sys::spawn_named("test", body).expect("a thread")
}

pub(super) fn stats(handle: &ShardHandle) -> crate::ShardStats {
    crate::block_on(handle.stats()).expect("an answer")
}

pub(super) fn is_stored(state: ReceiptState) -> bool {
    matches!(state, ReceiptState::Stored(_))
}
