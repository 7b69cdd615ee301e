//! Checks that topic migration causes no loss, duplicates or reordering, and that clients reconnect
//! to the new owner's port.
//!
//! Usage: `follows URL ADMIN MOVES`

use std::collections::VecDeque;
use std::error::Error;
use std::process::Command;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use pulsar::{Consumer, ProducerOptions, Pulsar, TokioExecutor};

/// Maximum number of messages in flight.
const IN_FLIGHT: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(60);

type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [url, admin, moves] = args.try_into().map_err(|_| "follows URL ADMIN MOVES")?;
    let moves: usize = moves.parse()?;
    let client: Pulsar<_> = Pulsar::builder(url, TokioExecutor).build().await?;
    let consumer = client.consumer().with_topic("moved").with_subscription("s");
    let consumer = consumer.with_subscription_type(pulsar::SubType::Exclusive);
    let receiver = tokio::spawn(receive(consumer.build().await?));
    let options = ProducerOptions {
        block_queue_if_full: true,
        ..ProducerOptions::default()
    };
    let producer = client.producer().with_topic("moved").with_options(options);
    let mut producer = producer.build().await?;
    let mover = std::thread::spawn(move || (0..moves).try_for_each(|_| move_topic(&admin)));
    let (mut receipts, mut sent) = (VecDeque::new(), 0_usize);
    while !mover.is_finished() && !receiver.is_finished() {
        receipts.push_back(producer.send_non_blocking(sent.to_string()).await?);
        sent += 1;
        if receipts.len() == IN_FLIGHT {
            receipts.pop_front().ok_or("no message in flight")?.await?;
        }
    }
    receipts.push_back(producer.send_non_blocking("end").await?);
    futures::future::try_join_all(receipts).await?;
    assert_eq!(receiver.await??, sent);
    mover.join().map_err(|_| "migration failed")??;
    println!("ok   {moves} moves followed, {sent} messages: 0 lost, 0 duplicated, order kept");
    Ok(())
}

/// Receives in order until the end marker and returns the message count.
async fn receive(mut consumer: Consumer<String, TokioExecutor>) -> Result<usize, Failure> {
    let mut expected = 0_usize;
    loop {
        let next = tokio::time::timeout(TIMEOUT, consumer.next()).await?;
        let message = next.ok_or("it ended")??;
        consumer.ack(&message).await?;
        match message.deserialize()? {
            got if got == "end" => return Ok(expected),
            got if got == expected.to_string() => expected += 1,
            got => return Err(format!("expected {expected}, got {got}").into()),
        }
    }
}

/// Migrates the topic and waits for its clients to reconnect.
fn move_topic(admin: &str) -> Result<(), Failure> {
    let ask = |method: &str, row: &str| -> Result<String, Failure> {
        let url = format!("{admin}/admin/v2/persistent/public/default/moved/{row}");
        let said = Command::new("curl")
            .args(["-sSf", "-X", method, &url])
            .output()?;
        match said.status.success() {
            true => Ok(String::from_utf8(said.stdout)?),
            false => Err(String::from_utf8(said.stderr)?.into()),
        }
    };
    ask("PUT", "unload")?;
    let began = Instant::now();
    loop {
        let stats = ask("GET", "stats")?;
        let signs = [
            "\"producerName\"",
            "\"consumerName\"",
            "\"clientsThroughMesh\":0",
        ];
        if signs.iter().all(|sign| stats.contains(sign)) {
            return Ok(());
        }
        if began.elapsed() > TIMEOUT {
            return Err(format!("clients did not reconnect: {stats}").into());
        }
    }
}
