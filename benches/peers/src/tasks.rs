//! The scenes that need tokio: round trips between two tasks.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pelton::{Consumer, Engine, Producer};
use pelton_overview::{CpuMeter, Reading, Round, Scene, Setup};

use crate::workload::{Checker, message};

const ROUND_TRIPS: u64 = 10_000;
/// The slots of a channel. Only one message is on its way at a time.
const CAPACITY: usize = 1_024;
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub fn scenes() -> [Scene; 2] {
    let topics = |setup: &Setup| setup.in_memory(&|engine| Ok(pelton_tasks(engine)?));
    let requests = |setup: &Setup| setup.in_memory(&|engine| Ok(request_tasks(engine)?));
    [
        Scene::new("ping_pong_tasks", topics, |_| Ok(tokio_tasks()?)),
        Scene::new("request_tasks", requests, topics),
    ]
}

fn open(engine: &Engine, name: &str) -> Result<(Producer, Consumer)> {
    let topic = engine.topic(name).open()?;
    Ok((topic.producer().open()?, topic.subscribe("s").open()?))
}

/// Runs both tasks on tokio's default runtime, and returns the mean time of a round trip.
fn time_tasks(
    echo: impl Future<Output = Result<()>> + Send + 'static,
    client: impl Future<Output = Result<Checker<256>>> + Send + 'static,
) -> Result<Round> {
    let (runtime, start) = (tokio::runtime::Runtime::new()?, Instant::now());
    let cpu = CpuMeter::start();
    let (echo, client) = (runtime.spawn(echo), runtime.spawn(client));
    let checker = runtime.block_on(client)??;
    let (took, cpu) = (start.elapsed(), cpu.each(ROUND_TRIPS));
    runtime.block_on(echo)??;
    checker.verdict(ROUND_TRIPS)?;
    let mean_ns = took.as_nanos() as f64 / ROUND_TRIPS as f64;
    Ok(Round::new([Reading::time("mean", mean_ns), cpu]))
}

fn pelton_tasks(engine: &Engine) -> Result<Round> {
    let (mut request, mut requests) = open(engine, "requests")?;
    let (mut reply, mut replies) = open(engine, "replies")?;
    let echo = async move {
        for _ in 0..ROUND_TRIPS {
            let received = requests.recv_message_async().await?;
            reply.send_async(received.payload()).await?;
            received.ack();
        }
        Ok(())
    };
    time_tasks(echo, async move {
        let mut checker = Checker::default();
        for sequence in 0..ROUND_TRIPS {
            request.send_async(message::<256>(sequence)).await?;
            let received = replies.recv_message_async().await?;
            checker.check(received.payload());
            received.ack();
        }
        Ok(checker)
    })
}

fn request_tasks(engine: &Engine) -> Result<Round> {
    let (mut requester, mut requests) = open(engine, "requests")?;
    let echo = async move {
        for _ in 0..ROUND_TRIPS {
            let request = requests.recv_message_async().await?;
            ensure!(request.reply(request.payload()), "a reply was discarded");
            request.ack();
        }
        Ok(())
    };
    time_tasks(echo, async move {
        let mut checker = Checker::default();
        for sequence in 0..ROUND_TRIPS {
            let request = message::<256>(sequence);
            let reply = requester.request_async(&request, REPLY_TIMEOUT).await?;
            checker.check(reply.payload());
        }
        Ok(checker)
    })
}

fn tokio_tasks() -> Result<Round> {
    let open = || tokio::sync::mpsc::channel::<[u8; 256]>(CAPACITY);
    let ((request, mut requests), (reply, mut replies)) = (open(), open());
    let echo = async move {
        while let Some(received) = requests.recv().await {
            reply.send(received).await?;
        }
        Ok(())
    };
    time_tasks(echo, async move {
        let mut checker = Checker::default();
        for sequence in 0..ROUND_TRIPS {
            request.send(message(sequence)).await?;
            replies.recv().await.inspect(|it| checker.check(it));
        }
        Ok(checker)
    })
}
