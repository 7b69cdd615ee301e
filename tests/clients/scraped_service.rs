//! The program that `prometheus.py` scrapes: an embedded engine with healthy and stuck subscriptions.
//! It prints its address, and answers every request with its metrics until it is killed.
#![expect(
    clippy::disallowed_methods,
    reason = "it models a program with threads of its own"
)]

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::stats::PROMETHEUS_CONTENT_TYPE;
use pelton::workers::Stop;
use pelton::{Engine, Topic};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const INTERVAL: Duration = Duration::from_millis(50);

/// Starts a consumer that takes `time` for each message.
fn consume(topic: &Topic, name: &str, time: Duration) -> Result<()> {
    let mut consumer = topic.subscribe(name).latency_histograms().open()?;
    thread::spawn(move || {
        while let Ok(message) = consumer.recv_message() {
            thread::sleep(time);
            message.ack();
        }
    });
    Ok(())
}

/// Starts a worker that takes `time` for each job.
fn work(topic: &Topic, name: &str, time: Duration) -> Result<()> {
    let workers = topic.workers(name).open()?;
    thread::spawn(move || {
        let report = workers.run(Stop::new(), move |_| {
            thread::sleep(time);
            io::Result::Ok(())
        });
        report.expect("the workers start")
    });
    Ok(())
}

fn main() -> Result<()> {
    let engine = Engine::in_memory().open()?;
    let topic = engine.topic("t").open()?;
    let _stuck = topic
        .subscribe("stuck")
        .name("a \"b\" \\ é")
        .window(5)
        .open()?;
    consume(&topic, "healthy", Duration::ZERO)?;
    consume(&topic, "throttled", Duration::ZERO)?;
    topic
        .set_subscription_dispatch_rate("throttled", Some(DispatchRate::messages_per_second(2)))?;

    // These all have a backlog, and receive in ways that a Pulsar client does not.
    let jobs = engine.topic("jobs").open()?;
    consume(&jobs, "slow_consumer", 4 * INTERVAL)?;
    consume(&jobs, "hung_consumer", Duration::MAX)?;
    work(&jobs, "slow_worker", 4 * INTERVAL)?;
    work(&jobs, "hung_worker", Duration::MAX)?;

    consume(&engine.topic("quiet").open()?, "idle", Duration::ZERO)?;

    for topic in [topic, jobs] {
        let mut producer = topic.producer().open()?;
        thread::spawn(move || {
            while producer.send("message").is_ok() {
                thread::sleep(INTERVAL);
            }
        });
    }

    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    loop {
        let (mut stream, _) = listener.accept()?;
        // The request ends with an empty line.
        BufReader::new(&stream)
            .lines()
            .map_while(io::Result::ok)
            .find(String::is_empty);
        let page = engine.metrics()?.to_prometheus();
        // Prometheus may have ended meanwhile.
        let _ = write!(
            stream,
            "HTTP/1.0 200 OK\r\nContent-Type: {PROMETHEUS_CONTENT_TYPE}\r\n\r\n{page}"
        );
    }
}
