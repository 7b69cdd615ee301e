//! The service of `docs/embedding/TUTORIAL.md`: bills the orders on standard input, with retries and dead
//! letters.
//!
//! `echo espresso | cargo run -p pelton --example tutorial`
#![expect(
    clippy::disallowed_methods,
    reason = "a user's program has threads of its own"
)]

use std::error::Error;
use std::io::{self, BufRead};
use std::path::Path;
use std::thread;
use std::time::Duration;

use pelton::workers::{Job, Stop};
use pelton::{Engine, InitialPosition, Sender, Topic};

type BoxError = Box<dyn Error + Send + Sync>;

fn open_topics(engine: &Engine) -> Result<(Topic, Topic), BoxError> {
    let orders = engine.topic("orders").open()?;
    orders.create_subscription("billing", InitialPosition::Earliest)?;
    let invoices = engine.topic("invoices").open()?;
    invoices.create_subscription("mailer", InitialPosition::Earliest)?;
    Ok((orders, invoices))
}

fn take_orders(orders: &Topic, input: impl BufRead) -> Result<(), BoxError> {
    let sender = orders.sender().open()?;
    for line in input.lines() {
        let order = line?;
        sender.store(&order)?;
        println!("accepted {order}");
    }
    Ok(())
}

/// Stands in for a slow payment service. Returns the price in cents.
fn charge(order: &str) -> Result<u32, &'static str> {
    thread::sleep(Duration::from_millis(300));
    match order {
        "espresso" => Ok(250),
        "latte" => Ok(400),
        _ => Err("not on the menu"),
    }
}

fn bill(job: &Job, invoices: &Sender) -> Result<(), BoxError> {
    let order = str::from_utf8(job.payload())?;
    let cents = charge(order).inspect_err(|why| println!("cannot bill {order}: {why}"))?;
    invoices.store(format!("{order}: {cents}"))?;
    println!("billed {order}");
    Ok(())
}

fn run(dir: &Path, input: impl BufRead) -> Result<(), BoxError> {
    let engine = Engine::builder(dir).open()?;
    let (orders, invoices) = open_topics(&engine)?;

    let workers = orders.workers("billing").attempts(3);
    let timeout = Duration::from_secs(30);
    let workers = workers.timeout(timeout).spare_threads(30).open()?;
    let sender = invoices.sender().open()?;
    let stop = Stop::new();
    let signal = stop.clone();
    let billing = thread::spawn(|| workers.run(signal, move |job| bill(job, &sender)));

    take_orders(&orders, input)?;

    while has_backlog(&orders)? && !billing.is_finished() {
        thread::sleep(Duration::from_millis(100));
    }
    stop.stop();
    billing.join().expect("workers catch panics")?;
    engine.shutdown(Duration::from_secs(5));
    Ok(())
}

fn has_backlog(topic: &Topic) -> Result<bool, BoxError> {
    let subscriptions = topic.subscriptions()?;
    Ok(subscriptions.iter().any(|it| it.backlog_messages > 0))
}

fn main() -> Result<(), BoxError> {
    run(Path::new("cafe.data"), io::stdin().lock())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the payloads in the backlog of a topic's only subscription.
    fn backlog(engine: &Engine, topic: &str, subscription: &str) -> Result<Vec<String>, BoxError> {
        let topic = engine.topic(topic).open()?;
        let count = topic.subscriptions()?[0].backlog_messages;
        let mut consumer = topic.subscribe(subscription).open()?;
        let mut payloads = Vec::new();
        for _ in 0..count {
            let message = consumer.recv_message()?;
            payloads.push(String::from_utf8(message.payload().to_vec())?);
            message.ack();
        }
        Ok(payloads)
    }

    #[test]
    fn each_order_becomes_an_invoice_or_a_dead_letter() -> Result<(), BoxError> {
        let dir = tempfile::tempdir()?;
        // An earlier run accepted this order and stopped before billing it.
        let engine = Engine::builder(dir.path()).open()?;
        take_orders(&open_topics(&engine)?.0, &b"latte"[..])?;
        engine.shutdown(Duration::from_secs(60));

        run(dir.path(), &b"tea\nespresso\n"[..])?;

        let engine = Engine::builder(dir.path()).open()?;
        let invoices = backlog(&engine, "invoices", "mailer")?;
        assert_eq!(invoices, ["latte: 400", "espresso: 250"]);
        assert_eq!(backlog(&engine, "orders-billing-DLQ", "dlq")?, ["tea"]);
        Ok(())
    }
}
