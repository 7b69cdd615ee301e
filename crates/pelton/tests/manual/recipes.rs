//! Runs the blocks of `docs/embedding/RECIPES.md`, and checks their results and their warnings.
//!
//! `tests/tidy/manual.rs` fails unless each block is here line for line, so rustfmt skips them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use pelton::consumers::Jobs;
use pelton::error::{RecvError, StageError};
use pelton::policy::{BacklogPolicy, DispatchRate, Letters};
use pelton::workers::{JobError, Stop};
use pelton::{Consumer, Durability, Engine, InitialPosition, Message, Position, Sender, Topic};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The table of quotes in the recipe for a feed.
#[derive(Default)]
pub(crate) struct Board {
    prices: BTreeMap<Vec<u8>, Vec<u8>>,
    restarts: u32,
    /// Runs at the first quote, while the subscriber receives nothing.
    stall: Option<Box<dyn FnOnce()>>,
}

impl Board {
    pub(crate) fn clear(&mut self) {
        self.prices.clear();
        self.restarts += 1;
    }

    pub(crate) fn remove(&mut self, symbol: &[u8]) {
        self.prices.remove(symbol);
    }

    pub(crate) fn set(&mut self, symbol: &[u8], price: &[u8]) {
        self.prices.insert(symbol.into(), price.into());
        if let Some(stall) = self.stall.take() {
            stall();
        }
    }
}

/// The state in the recipe for event sourcing.
#[derive(Clone, Default)]
pub(crate) struct State(Vec<u8>);

impl State {
    pub(crate) fn apply(&mut self, event: &[u8]) {
        self.0.extend(event);
    }
}

/// A single test runs them all, because shards log to the subscriber of the whole process.
#[test]
fn the_recipes_work_and_warn_only_of_jobs_that_fail() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    subscriber.with_max_level(tracing::Level::WARN).init();
    let mut seen = 0;
    let mut warnings = |topic: &str, recipe: &mut dyn FnMut(&Engine) -> Outcome| {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::builder(dir.path())
            .segment_bytes(1 << 20)
            .open()
            .unwrap();
        recipe(&engine).unwrap();
        assert!(engine.shutdown(Duration::from_secs(60)).clean);
        pelton_sys::logging::flush(Duration::from_secs(60));
        let text = fs::read_to_string(log.path()).unwrap().split_off(seen);
        seen += text.len();
        // Warnings that name no topic depend on the host, such as those of a slow disk.
        let lines = text.lines().filter(|it| it.contains(&format!("\"{topic}")));
        Vec::from_iter(lines.map(String::from))
    };

    let unexpected = [
        warnings("jobs", &mut job_queue),
        warnings("quotes", &mut feed),
        warnings("events", &mut event_sourcing),
        warnings("work", &mut channel),
        warnings("jobs", &mut growing),
    ];
    assert!(unexpected.iter().all(Vec::is_empty), "{unexpected:#?}");

    // The router opens an engine of its own.
    let dir = tempfile::tempdir().unwrap();
    for (topic, run) in [("orders", 0), ("journal", 1)] {
        let lines = warnings(topic, &mut |_| order_router(dir.path(), run));
        assert!(lines.is_empty(), "{lines:#?}");
    }

    let mut job = String::new();
    let lines = warnings("jobs", &mut |engine| {
        failing_job(engine).map(|it| job = it.to_string())
    });
    let expected = [
        ("job_failed", format!("attempt 1 at job {job} ")),
        ("job_failed", format!("attempt 2 at job {job} ")),
        ("dead_letter", format!("entry {job} (max_deliveries)")),
    ];
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, (event, text)) in lines.iter().zip(expected) {
        assert!(line.contains(event) && line.contains(&text), "{line}");
    }
}

fn backlog(topic: &Topic) -> Outcome<u64> {
    Ok(topic
        .subscriptions()?
        .iter()
        .map(|it| it.backlog_messages)
        .sum())
}

#[rustfmt::skip]
fn job_queue(engine: &Engine) -> Outcome {
    let jobs = engine.topic("jobs").open()?;
    jobs.set_id_time(Duration::from_hours(24))?;
    jobs.create_subscription("workers", InitialPosition::Earliest)?;
    let sender = jobs.sender().open()?;
    let (payload, id) = (b"mail ann", b"mail-1");
    for is_resend in [false, true] {
        let receipt = sender.send(Message::new(payload).id(id))?;
        receipt.wait()?;
        assert_eq!(receipt.is_duplicate(), is_resend);
    }

    let job = Message::new(b"remind customer 7").id(b"reminder-7").deliver_after(Duration::from_secs(3_600));
    let position = sender.store(job)?;
    jobs.cancel("workers", position)?;
    assert_eq!(backlog(&jobs)?, 1);

    jobs.terminate()?;
    let stop = Stop::new();
    let run = move |job: &[u8]| (job == payload).then_some(()).ok_or(JobError::permanent("another job"));
    let workers = jobs.workers("workers").concurrency(4).attempts(5).timeout(Duration::from_secs(30)).spare_threads(100).open()?;
    workers.run(stop, move |job| run(job.payload()))?;
    assert_eq!(backlog(&jobs)?, 0);
    expect_and_return_letters(engine, &[])
}

/// Returns the position of a job that has failed twice.
fn failing_job(engine: &Engine) -> Outcome<Position> {
    let jobs = engine.topic("jobs").open()?;
    let workers = jobs
        .workers("workers")
        .attempts(2)
        .backoff(Duration::ZERO, Duration::ZERO)
        .open()?;
    let position = jobs.sender().open()?.store("mail ann")?;
    let stop = Stop::new();
    workers.run(stop.clone(), move |job| {
        if job.redelivery_count() == 1 {
            stop.stop();
        }
        Err("no such mailbox")
    })?;
    expect_and_return_letters(engine, &["mail ann: no such mailbox"])?;
    assert_eq!(backlog(&jobs)?, 1);
    expect_and_return_letters(engine, &[])?;
    Ok(position)
}

#[rustfmt::skip]
fn expect_and_return_letters(engine: &Engine, expected: &[&str]) -> Outcome {
    let mut shown = Vec::new();
    let mut show = |job: &[u8], error: &str| shown.push(format!("{}: {error}", job.escape_ascii()));
    let jobs = engine.topic("jobs").open()?;
    let page = jobs.peek_dead_letters("workers", Jobs::All, None, 100)?;
    for letter in &page.messages {
        let error = letter.dead_letter.as_ref().and_then(|it| it.error.as_deref());
        show(&letter.payload, error.unwrap_or("unknown"));
    }
    assert_eq!(shown, expected);

    let returned = jobs.return_dead_letters("workers", Letters::All)?;
    assert_eq!(returned, expected.len() as u64);

    let dead = engine.topic("jobs-workers-DLQ").open()?;
    dead.update_policy(|policy| {
        policy.backlog_quota.limit_size = 4 << 20;
        policy.backlog_quota.policy = BacklogPolicy::ConsumerBacklogEviction;
    })?;
    Ok(())
}

#[rustfmt::skip]
fn feed(engine: &Engine) -> Outcome {
    let quotes = engine.topic("quotes").durability(Durability::Memory).open()?;
    quotes.set_compaction(true)?;
    let sender = quotes.sender().open()?;
    sender.send(Message::new(b"101.5").key(b"ACME"))?;
    sender.flush()?;

    // The subscriber misses a deletion, and the only quote of a symbol.
    let topic = quotes.clone();
    let stall = move || {
        let busy = vec![("BUSY", "1"); 20_000];
        for (symbol, price) in [&busy[..], &[("ACME", ""), ("QUIET", "2")], &busy].concat() {
            sender.send(Message::new(price.as_bytes()).key(symbol.as_bytes())).unwrap();
        }
        sender.store("no key").unwrap();
        topic.terminate().unwrap();
    };
    let mut board = Board { stall: Some(Box::new(stall)), ..Board::default() };

    let mut consumer = quotes.subscribe("screen").non_durable().read_compacted().keep_newest(10_000).open()?;
    loop {
        for quote in consumer.messages() {
            let quote = quote?;
            if quote.missed() > 0 {
                break;
            }
            match (quote.key(), quote.payload()) {
                (Some(symbol), []) => board.remove(symbol), // an empty payload deletes the symbol
                (Some(symbol), price) => board.set(symbol, price),
                (None, _) => {} // it was sent without a key
            }
            quote.ack();
        }
        if consumer.reached_end() {
            break;
        }
        board.clear(); // a symbol may have been deleted meanwhile
        consumer.seek(InitialPosition::Earliest)?;
    }
    assert_eq!(board.restarts, 1);
    assert_eq!(board.prices, [("BUSY".into(), "1".into()), ("QUIET".into(), "2".into())].into());
    Ok(())
}

#[rustfmt::skip]
fn event_sourcing(engine: &Engine) -> Outcome {
    let events = engine.topic("events").open()?;
    events.create_subscription("snapshot", InitialPosition::Earliest)?;
    let mut snapshot = (State::default(), None);
    for event in ["a", "b", "c"] {
        events.sender().open()?.store(event)?;
        let load_snapshot = || Outcome::Ok(snapshot.clone());
        let (mut state, mut last): (State, Option<Position>) = load_snapshot()?;
        let start = last.map_or(InitialPosition::Earliest, InitialPosition::At);
        let mut reader = events.reader(start).open()?;
        while reader.has_message_available()? {
            let entry = reader.read()?;
            if Some(entry.position()) > last {
                entry.messages().for_each(|event| state.apply(event.payload));
                last = Some(entry.position());
            }
        }

        let mut save_snapshot = |state: &State, last| {
            snapshot = (state.clone(), Some(last));
            Outcome::Ok(())
        };
        if let Some(last) = last {
            save_snapshot(&state, last)?; // write a new file, sync it, rename it and sync its directory
            events.seek("snapshot", InitialPosition::At(last))?;
        }
    }
    assert_eq!(snapshot.0.0, b"abc");
    Ok(())
}

#[rustfmt::skip]
fn channel(engine: &Engine) -> Outcome {
    let (payload, mut received) = ("a", Vec::new());
    let mut run = |it: &[u8]| str::from_utf8(it).map(|it| received.push(it.to_owned()));
    let topic = engine.topic("work").durability(Durability::Memory).open()?;
    topic.update_policy(|policy| policy.backlog_quota.limit_size = 1 << 20)?;
    let mut consumer = topic.subscribe("main").open()?;
    let sender = topic.sender().open()?;

    // In any number of threads:
    sender.send(payload)?;

    // Once they are done:
    topic.terminate()?;

    // Meanwhile, in the receiving thread:
    for message in consumer.messages() {
        let message = message?;
        run(message.payload())?;
        message.ack();
    }
    assert_eq!(received, [payload]);
    Ok(())
}

/// The first run sends ten safe orders, and pulls the kill switch while the fourth is being routed.
/// The second run routes the rest.
#[rustfmt::skip]
fn order_router(dir: &Path, run: usize) -> Outcome {
    static ROUTED: AtomicUsize = AtomicUsize::new(0);
    static ARCHIVED: AtomicUsize = AtomicUsize::new(0);
    static KILLS: AtomicUsize = AtomicUsize::new(0);
    fn wait_for(count: &AtomicUsize, least: usize) {
        while count.load(Relaxed) < least {
            std::thread::yield_now();
        }
    }
    let is_safe = |order: &[u8]| order.len() == 1;
    let archive = |order: &[u8]| assert_eq!(order, [ARCHIVED.fetch_add(1, Relaxed) as u8]);
    let route = |order: &[u8]| {
        assert_eq!(order, [ROUTED.fetch_add(1, Relaxed) as u8]);
        wait_for(&KILLS, usize::from(order == [3]));
    };
    let take_orders = |sender: &Sender, kill: &Stop| {
        for order in (0..10).filter(|_| run == 0) {
            sender.store("too large").unwrap();
            sender.store(&[order][..]).unwrap();
        }
        wait_for(&ARCHIVED, 10);
        wait_for(&ROUTED, [4, 10][run]);
        kill.stop();
        KILLS.fetch_add(1, Relaxed);
    };

    let engine = Engine::builder(dir).shards(2).control(true).flight_recorder(true).open()?;
    let (orders, journal) = (engine.topic("orders").open()?, engine.topic("journal").open()?); // both are synced
    engine.move_topic("orders", 0, "placement")?;
    engine.move_topic("journal", 1, "placement")?;

    let (kill, stop) = (Stop::new(), Stop::new());
    let venue = journal.subscribe("venue").latency_histograms().stop_on(&kill).open()?; // the fast subscriber
    let audit = journal.subscribe("audit").stop_on(&stop).open()?; // the slow one
    let mut risk = orders.subscribe("risk").window(100).stop_on(&kill).exactly_once().open()?;
    orders.set_subscription_dispatch_rate("risk", Some(DispatchRate::messages_per_second(5_000)))?;
    let (sender, mut to) = (orders.sender().open()?, journal.forwarder()?);

    type Done = Result<(), Box<dyn std::error::Error + Send + Sync>>;
    let check = move || -> Done {
        loop {
            let entry = match risk.recv() {
                Err(StageError::Recv(RecvError::Stopped { .. })) => break,
                entry => entry?,
            };
            for order in entry.messages().filter(|order| is_safe(order.payload)) {
                entry.forward(&mut to, order)?;
            }
            entry.ack(); // takes effect once the journal has stored the orders
        }
        Ok(risk.close()?) // stores the rest, or reports a failure
    };
    let serve = |mut consumer: Consumer, handle: fn(&[u8])| -> Done {
        for order in consumer.messages() {
            let order = order?;
            handle(order.payload());
            order.ack();
        }
        Ok(consumer.close()?) // stores the acks
    };
    std::thread::scope(|scope| {
        let threads = [scope.spawn(check), scope.spawn(|| serve(venue, route)), scope.spawn(|| serve(audit, archive))];
        take_orders(&sender, &kill); // calls sender.store(order) until the program is to end
        kill.stop();
        stop.stop();
        threads.into_iter().try_for_each(|thread| thread.join().unwrap().map_err(|error| error.to_string()))
    })?;
    assert!(engine.shutdown(Duration::from_secs(5)).clean);

    assert_eq!((orders.shard(), journal.shard()), (0, 1));
    assert_eq!((ROUTED.load(Relaxed), ARCHIVED.load(Relaxed)), ([4, 10][run], 10));
    Ok(())
}

#[rustfmt::skip]
fn growing(engine: &Engine) -> Outcome {
    let jobs = engine.topic("jobs").open_partitioned(1)?;
    let workers = jobs.workers("workers").concurrency(4).open()?;
    let sender = jobs.sender().open()?;
    sender.store(&[0][..])?;
    let sender = engine.topic("jobs").open_partitioned(4)?.sender().open()?;
    for key in 1..20 {
        sender.store(Message::new(&[key]).key(&[key]))?;
    }

    let (stop, (done, finished)) = (Stop::new(), std::sync::mpsc::channel());
    let mut keys = std::thread::scope(|scope| {
        scope.spawn(|| workers.run(stop.clone(), move |job| done.send(job.payload()[0])).unwrap());
        let keys = Vec::from_iter(finished.iter().take(20));
        stop.stop();
        keys
    });
    keys.sort_unstable();
    assert_eq!(keys, Vec::from_iter(0..20));
    Ok(())
}

#[test]
#[rustfmt::skip]
fn a_failing_tenant_is_paused_until_its_server_is_back() -> Outcome {
    let (engine, stop, payload) = (Engine::in_memory().open()?, Stop::new(), b"hook");
    let (done, calls) = (stop.clone(), Arc::new(AtomicUsize::new(0)));
    let post = move |_: &[u8]| {
        let status: u16 = [429, 503, 503, 503, 503, 500][calls.fetch_add(1, Relaxed)];
        (status == 500).then(|| done.stop());
        (status, Duration::from_millis(1))
    };

    use pelton::workers::JobError;

    let hooks = engine.topic("hooks").open()?;
    let workers = hooks.workers("deliver").concurrency(32)
        .key_concurrency(4).key_rate(DispatchRate::messages_per_second(10)) // the basic plan, for each tenant
        .attempts(8).timeout(Duration::from_secs(30)).spare_threads(32).open()?;
    hooks.sender().open()?.store(Message::new(payload).key("acme"))?;

    let breaker = hooks.clone();
    workers.run(stop, move |job| {
        let error = match post(job.payload()) {                   // the status, and the time of Retry-After
            (200..300, _) => return Ok(()),
            (429, delay) => return Err(JobError::postpone(delay)), // uses no attempt
            (503, delay) => JobError::retry_after(delay, "503"),   // uses an attempt
            (status, _) => status.into(),                          // waits for the backoff
        };
        if let Some(tenant) = job.key().filter(|_| job.attempt() >= 5) {
            breaker.set_key_paused("deliver", tenant, Duration::from_secs(3_600))?; // the circuit breaker
        }
        Err(error)
    })?;

    let mut pool = hooks.subscribe("deliver").key_concurrency(4).open_shared()?;
    let sender = hooks.sender().open()?;
    for tenant in ["acme", "globex"] {
        sender.store(Message::new(tenant).key(tenant))?;
    }
    let running = pool.recv_message()?;
    assert_eq!(running.payload(), b"globex");
    assert!(engine.explain()?[0].to_string().contains(r#""acme" wait, because it is paused"#));

    use pelton::{consumers::Jobs, policy::Letters};

    hooks.set_key_rate("deliver", "globex", Some(DispatchRate::messages_per_second(100)))?; // a larger plan
    hooks.set_key_concurrency("deliver", "globex", Some(16))?;

    hooks.set_key_paused("deliver", "acme", false)?; // its server is back
    hooks.retry_now("deliver", Jobs::key("acme"))?;
    hooks.return_dead_letters("deliver", Letters::key("acme"))?;

    let (first, second) = (pool.recv_message()?, pool.recv_message()?);
    assert_eq!(first.redelivery_count() + second.redelivery_count(), 5);
    Ok(())
}
