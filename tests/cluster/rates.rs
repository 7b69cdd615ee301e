//! Compares a cluster with JetStream used directly, or fills a backlog.
//!
//! `cluster_rates compare NATS_URL PULSAR_URL TOPIC...` and `cluster_rates fill MIB PULSAR_URL TOPIC...`

use std::collections::VecDeque;
use std::error::Error;
use std::time::Duration;

use async_nats::jetstream::{self, Context, stream};
use pelton::Clock;
use pelton_client::{Address, Client, Event, ProducerId, Security};
use pelton_wire::MessageMetadata;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PAYLOAD: &[u8] = &[7; 256];
const ROUND_TRIPS: usize = 500;
const PHASE_NS: u64 = 5_000_000_000;
/// Each side gets the number of messages in flight that suits it best.
const WINDOWS: [usize; 3] = [256, 4_000, 16_000];
/// About the largest message that NATS takes by default.
const BULK_BYTES: usize = 1_000_000;

fn main() -> Result<()> {
    let args = Vec::from_iter(std::env::args().skip(1));
    let [mode, first, url, topics @ ..] = &args[..] else {
        return Err("expected a mode, its argument, a URL and topics".into());
    };
    let mut client = Client::connect(Address::pulsar(url)?, Security::default(), 1)?;
    let producers = topics.iter().map(|it| Ok(client.open_producer(it)?));
    let producers = producers.collect::<Result<Vec<_>>>()?;
    if mode == "fill" {
        let (payload, count) = (vec![7; 64 << 10], 16 * first.parse::<u64>()?);
        return producers.iter().try_for_each(|&it| {
            send(&mut client, it, &payload, 64, |sent| sent < count).map(drop)
        });
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(compare(first, &mut client, &producers))
}

async fn compare(nats_url: &str, client: &mut Client, producers: &[ProducerId]) -> Result<()> {
    let clock = Clock::new();
    let nats = async_nats::connect(nats_url).await?;
    let builder = jetstream::ContextBuilder::new().max_ack_inflight(WINDOWS[2] + 1);
    let context = builder.timeout(Duration::from_secs(60)).build(nats);
    // As many streams as topics, so that both sides have their leaders spread over the servers.
    let subjects = Vec::from_iter((0..producers.len()).map(|index| format!("bare-{index}")));
    for name in subjects.iter().cloned() {
        context
            .create_stream(stream::Config {
                name,
                num_replicas: 3,
                ..Default::default()
            })
            .await?;
    }
    let (mut bare_ns, mut pelton_ns) = (Vec::new(), Vec::new());
    for (subject, &producer) in subjects
        .iter()
        .zip(producers)
        .cycle()
        .take(ROUND_TRIPS * producers.len())
    {
        let start_ns = clock.now_ns();
        publish(&context, subject, PAYLOAD, 1, |sent| sent < 1).await?;
        let between_ns = clock.now_ns();
        send(client, producer, PAYLOAD, 1, |sent| sent < 1)?;
        bare_ns.push(between_ns - start_ns);
        pelton_ns.push(clock.now_ns() - between_ns);
    }
    let [bare, pelton] = [bare_ns, pelton_ns].map(|mut all| {
        all.sort_unstable();
        all[all.len() / 2] as f64 / 1e6
    });
    println!(
        "receipt p50: {pelton:.2} ms, JetStream {bare:.2} ms: {:.2}x (target: at most 1.3x)",
        pelton / bare
    );

    let bare_ms = bare;
    let (mut bare, mut pelton) = (0.0_f64, 0.0_f64);
    for window in WINDOWS {
        let rate =
            |count: u64, start_ns: u64| count as f64 * 1e9 / (clock.now_ns() - start_ns) as f64;
        let start_ns = clock.now_ns();
        let count = publish(&context, &subjects[0], PAYLOAD, window, |_| {
            clock.now_ns() < start_ns + PHASE_NS
        })
        .await?;
        let (direct, start_ns) = (rate(count, start_ns), clock.now_ns());
        let count = send(client, producers[0], PAYLOAD, window, |_| {
            clock.now_ns() < start_ns + PHASE_NS
        })?;
        let served = rate(count, start_ns);
        println!("  {window} in flight: {served:.0} msg/s, JetStream {direct:.0} msg/s");
        (bare, pelton) = (bare.max(direct), pelton.max(served));
    }
    println!(
        "256 B throughput: {pelton:.0} msg/s, JetStream {bare:.0} msg/s: {:.1}x (target: at least 10x)",
        pelton / bare
    );
    // Whatever a cluster stores passes through JetStream, so its bandwidth bounds the ratio.
    let (bulk, start_ns) = (vec![7; BULK_BYTES].leak(), clock.now_ns());
    let count = publish(&context, &subjects[0], bulk, 4, |_| {
        clock.now_ns() < start_ns + PHASE_NS
    })
    .await?;
    let bytes_per_s = (count * BULK_BYTES as u64) as f64 * 1e9 / (clock.now_ns() - start_ns) as f64;
    let bound = bytes_per_s / PAYLOAD.len() as f64 / bare;
    println!(
        "  JetStream takes {:.0} MB/s in messages of 1 MB, which allows {bound:.1}x",
        bytes_per_s / 1e6
    );
    println!(
        "  against one publish at a time: {:.0}x",
        pelton * bare_ms / 1e3
    );
    for subject in subjects {
        context.delete_stream(subject).await?;
    }
    Ok(())
}

/// Publishes while `goes_on`, waits for every acknowledgement and returns their number.
async fn publish(
    context: &Context,
    subject: &str,
    payload: &'static [u8],
    window: usize,
    goes_on: impl Fn(u64) -> bool,
) -> Result<u64> {
    let (mut acks, mut sent) = (VecDeque::new(), 0);
    loop {
        while acks.len() < window && goes_on(sent) {
            acks.push_back(context.publish(subject.to_owned(), payload.into()).await?);
            sent += 1;
        }
        match acks.pop_front() {
            Some(ack) => drop(ack.await?),
            None => return Ok(sent),
        }
    }
}

/// The same through the Pulsar protocol, without batching.
fn send(
    client: &mut Client,
    producer: ProducerId,
    payload: &[u8],
    window: usize,
    goes_on: impl Fn(u64) -> bool,
) -> Result<u64> {
    let (mut sent, mut stored) = (0, 0);
    loop {
        while sent - stored < window as u64 && goes_on(sent) {
            client.send(producer, MessageMetadata::default(), payload, sent)?;
            sent += 1;
        }
        if stored == sent {
            return Ok(sent);
        }
        client.poll(Duration::from_secs(1), |event| {
            stored += u64::from(matches!(event, Event::Receipt { .. }))
        })?;
    }
}
