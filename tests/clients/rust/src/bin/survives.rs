//! Publishes across server kills, then checks that every message was stored once and in order.
//!
//! Usage: `survives URL TOPIC MESSAGES`

use std::collections::VecDeque;
use std::error::Error;
use std::time::Duration;

use futures::StreamExt as _;
use pulsar::consumer::InitialPosition;
use pulsar::{Consumer, ConsumerOptions, ProducerOptions, Pulsar, TokioExecutor};

/// Maximum number of messages in flight.
const IN_FLIGHT: usize = 1_000;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [url, topic, messages] = std::env::args()
        .skip(1)
        .collect::<Vec<_>>()
        .try_into()
        .map_err(|_| "survives URL TOPIC MESSAGES")?;
    let messages: usize = messages.parse()?;
    let client: Pulsar<_> = Pulsar::builder(url, TokioExecutor).build().await?;
    let options = ProducerOptions {
        block_queue_if_full: true,
        ..ProducerOptions::default()
    };
    let producer = client.producer().with_topic(&topic).with_options(options);
    let mut producer = producer.build().await?;
    let (mut receipts, mut receipted) = (VecDeque::new(), 0);
    for sent in 0..messages + IN_FLIGHT {
        if sent < messages {
            receipts.push_back(producer.send_non_blocking(sent.to_string()).await?);
        }
        if sent >= IN_FLIGHT {
            receipts.pop_front().ok_or("no message in flight")?.await?;
            receipted += 1;
            if receipted % 1_000 == 0 {
                println!("{receipted} receipts");
            }
        }
    }
    std::io::read_to_string(std::io::stdin())?; // until the last kill is over
    let start = ConsumerOptions::default().with_initial_position(InitialPosition::Earliest);
    let consumer = client
        .consumer()
        .with_topic(&topic)
        .with_subscription("s")
        .with_options(start);
    let mut consumer: Consumer<String, _> = consumer.build().await?;
    for expected in 0..messages {
        let next = tokio::time::timeout(Duration::from_secs(60), consumer.next()).await;
        let next = next.map_err(|_| format!("lost {expected} and what follows"))?;
        let got = next.ok_or("it ended")??.deserialize()?;
        if got != expected.to_string() {
            return Err(format!("expected {expected}, got {got}").into());
        }
    }
    if let Ok(more) = tokio::time::timeout(Duration::from_secs(1), consumer.next()).await {
        return Err(format!(
            "unexpected extra message {:?}",
            more.ok_or("it ended")??.deserialize()?
        )
        .into());
    }
    println!("ok   {messages} messages receipted, all there once and in order");
    Ok(())
}
