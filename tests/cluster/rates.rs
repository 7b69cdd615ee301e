//! Compares a cluster with JetStream used directly, or fills a backlog.
//!
//! `cluster_rates compare NATS_URLS PULSAR_URL TOPIC...` and `cluster_rates fill MIB PULSAR_URL TOPIC...`.
//! Each topic has a subscription that keeps a backlog. `compare` also uses the topic `trimmed`, which must
//! retain too little to reach object storage.

use std::collections::VecDeque;
use std::error::Error;
use std::time::Duration;

use async_nats::jetstream::{self, Context, stream};
use pelton::threading::Clock;
use pelton_client::{Address, Client, Event, ProducerId, Security};
use pelton_wire::MessageMetadata;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PAYLOAD_BYTES: usize = 256;
/// The payloads repeat after this many bytes, far beyond what a compressor looks back.
const POOL_BYTES: usize = 16 << 20;
const ROUND_TRIPS: usize = 500;
const PHASE_NS: u64 = 5_000_000_000;
/// Each side gets the number of messages in flight that suits it best.
const WINDOWS: [usize; 2] = [4_000, 16_000];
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
    let random = Payloads::random();
    if mode == "fill" {
        let count = 64 * first.parse::<u64>()?;
        return producers.iter().try_for_each(|&it| {
            send(&mut client, it, random.sized(16 << 10), 256, |sent| {
                sent < count
            })
            .map(drop)
        });
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let bare = Bare::create(first, producers.len()).await?;
        compare_latency(&bare, &mut client, &producers, random).await?;
        compare_throughput(&bare, &mut client, producers[0], random).await?;
        bare.delete().await
    })
}

/// Distinct payloads of one size.
#[derive(Clone, Copy)]
struct Payloads {
    pool: &'static [u8],
    bytes: usize,
}

impl Payloads {
    fn random() -> Payloads {
        let mut pool = vec![0; POOL_BYTES];
        fastrand::Rng::with_seed(1).fill(&mut pool);
        Payloads {
            pool: pool.leak(),
            bytes: PAYLOAD_BYTES,
        }
    }

    /// Records with fixed field names and random values, of which a token fills the rest.
    fn json() -> Payloads {
        let (mut rng, mut pool) = (fastrand::Rng::with_seed(1), String::new());
        while pool.len() < POOL_BYTES {
            let end = pool.len() + PAYLOAD_BYTES;
            pool += &format!(
                r#"{{"type":"order_created","order_id":{},"customer_id":{},"created_at":"2026-01-01T12:{:02}:{:02}Z","status":"{}","currency":"EUR","items":[{{"sku":"SKU-{}","quantity":{},"unit_price_cents":{}}}],"trace_id":""#,
                rng.u32(..),
                rng.u32(..1_000_000),
                rng.u8(..60),
                rng.u8(..60),
                ["pending", "paid", "shipped"][rng.usize(..3)],
                rng.u16(..),
                rng.u8(1..10),
                rng.u16(..),
            );
            pool.extend((pool.len()..end - 2).map(|_| rng.digit(16)));
            pool += "\"}";
        }
        Payloads {
            pool: pool.leak().as_bytes(),
            bytes: PAYLOAD_BYTES,
        }
    }

    fn sized(self, bytes: usize) -> Payloads {
        Payloads { bytes, ..self }
    }

    fn get(self, number: u64) -> &'static [u8] {
        let index = number as usize % (self.pool.len() / self.bytes);
        &self.pool[index * self.bytes..][..self.bytes]
    }
}

/// Streams that are used without Pelton.
struct Bare {
    /// One connection to each server.
    contexts: Vec<Context>,
    /// The name of each stream, and the index of its leader.
    streams: Vec<(String, usize)>,
}

impl Bare {
    async fn create(urls: &str, count: usize) -> Result<Bare> {
        let (mut names, mut contexts, mut streams) = (Vec::new(), Vec::new(), Vec::new());
        for url in urls.split(',') {
            let nats = async_nats::connect(url).await?;
            names.push(nats.server_info().server_name);
            let builder = jetstream::ContextBuilder::new().max_ack_inflight(WINDOWS[1] + 1);
            contexts.push(builder.timeout(Duration::from_secs(60)).build(nats));
        }
        for name in (0..count).map(|index| format!("bare-{index}")) {
            let config = stream::Config {
                name: name.clone(),
                num_replicas: 3,
                ..Default::default()
            };
            let info = contexts[0].create_stream(config).await?.get_info().await?;
            let leader = info.cluster.and_then(|it| it.leader);
            let leader = names.iter().position(|it| Some(it) == leader.as_ref());
            streams.push((name, leader.ok_or("a stream has no leader")?));
        }
        Ok(Bare { contexts, streams })
    }

    async fn delete(self) -> Result<()> {
        for (name, _) in self.streams {
            self.contexts[0].delete_stream(name).await?;
        }
        Ok(())
    }
}

/// A NATS client connects to a random server, so the plain publishes go through each in turn. Those to
/// the leader show the best that a client could do.
async fn compare_latency(
    bare: &Bare,
    client: &mut Client,
    producers: &[ProducerId],
    payloads: Payloads,
) -> Result<()> {
    let (clock, mut all_ns) = (Clock::new(), [const { Vec::new() }; 3]);
    for round in 0..ROUND_TRIPS {
        for ((subject, leader), &producer) in bare.streams.iter().zip(producers) {
            for (server, times) in [round % bare.contexts.len(), *leader]
                .into_iter()
                .zip(&mut all_ns)
            {
                let start_ns = clock.now_ns();
                publish(&bare.contexts[server], subject, payloads, 1, |sent| {
                    sent < 1
                })
                .await?;
                times.push(clock.now_ns() - start_ns);
            }
            let start_ns = clock.now_ns();
            send(client, producer, payloads, 1, |sent| sent < 1)?;
            all_ns[2].push(clock.now_ns() - start_ns);
        }
    }
    let [any, leader, pelton] = all_ns.map(|mut all| {
        all.sort_unstable();
        all[all.len() / 2] as f64 / 1e6
    });
    println!(
        "receipt p50: {pelton:.2} ms, JetStream {any:.2} ms: {:.2}x (target: at most 1.3x)",
        pelton / any
    );
    println!(
        "  JetStream at the stream's leader {leader:.2} ms: {:.2}x",
        pelton / leader
    );
    Ok(())
}

/// JetStream is used at the stream's leader, where it is fastest.
async fn compare_throughput(
    bare: &Bare,
    client: &mut Client,
    backlogged: ProducerId,
    random: Payloads,
) -> Result<()> {
    let (clock, (subject, leader)) = (Clock::new(), &bare.streams[0]);
    let per_second =
        |count: u64, start_ns: u64| count as f64 * 1e9 / (clock.now_ns() - start_ns) as f64;
    let direct_rate = async |payloads, window| -> Result<f64> {
        let start_ns = clock.now_ns();
        let goes_on = |_| clock.now_ns() < start_ns + PHASE_NS;
        let count = publish(&bare.contexts[*leader], subject, payloads, window, goes_on).await?;
        Ok(per_second(count, start_ns))
    };
    let (serial, mut pipelined) = (direct_rate(random, 1).await?, 0.0_f64);
    for window in WINDOWS {
        pipelined = pipelined.max(direct_rate(random, window).await?);
    }
    // Everything that a cluster stores passes through JetStream, so its bandwidth bounds the ratio.
    let bandwidth = direct_rate(random.sized(BULK_BYTES), 4).await? * BULK_BYTES as f64;
    println!(
        "JetStream with 256 B: {serial:.0} msg/s one at a time, {pipelined:.0} msg/s pipelined"
    );
    println!(
        "  {:.0} MB/s in messages of 1 MB, which allows {:.1}x for random bytes",
        bandwidth / 1e6,
        bandwidth / PAYLOAD_BYTES as f64 / pipelined
    );
    let trimmed = client.open_producer("trimmed")?;
    println!("256 B throughput (target: at least 10x)");
    for (backlog, producer) in [("no backlog", trimmed), ("a backlog", backlogged)] {
        for (kind, payloads) in [("random bytes", random), ("JSON", Payloads::json())] {
            let mut rate = 0.0_f64;
            for window in WINDOWS {
                let start_ns = clock.now_ns();
                let goes_on = |_| clock.now_ns() < start_ns + PHASE_NS;
                rate = rate.max(per_second(
                    send(client, producer, payloads, window, goes_on)?,
                    start_ns,
                ));
            }
            println!(
                "  {kind} with {backlog}: {rate:.0} msg/s: {:.1}x pipelined, {:.0}x one at a time",
                rate / pipelined,
                rate / serial
            );
        }
    }
    Ok(())
}

/// Publishes while `goes_on`, waits for every acknowledgement and returns their number.
async fn publish(
    context: &Context,
    subject: &str,
    payloads: Payloads,
    window: usize,
    goes_on: impl Fn(u64) -> bool,
) -> Result<u64> {
    let (mut acks, mut sent) = (VecDeque::new(), 0);
    loop {
        while acks.len() < window && goes_on(sent) {
            acks.push_back(
                context
                    .publish(subject.to_owned(), payloads.get(sent).into())
                    .await?,
            );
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
    payloads: Payloads,
    window: usize,
    goes_on: impl Fn(u64) -> bool,
) -> Result<u64> {
    let (mut sent, mut stored) = (0, 0);
    loop {
        while sent - stored < window as u64 && goes_on(sent) {
            client.send(
                producer,
                MessageMetadata::default(),
                payloads.get(sent),
                sent,
            )?;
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
