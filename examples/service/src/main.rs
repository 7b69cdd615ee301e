//! An axum service with Pelton inside.
//!
//! `POST /orders` stores an order in the topic `orders`. Workers share that queue, and write an
//! invoice for each order to `invoices`, which Pulsar clients consume. `GET /metrics` is for
//! Prometheus. SIGTERM or Ctrl-C stops the service without losing an order.
//!
//! Usage: `order-service [DIR [HTTP_ADDRESS [PULSAR_ADDRESS]]]`
#![forbid(unsafe_code)]

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, header::CONTENT_TYPE};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use pelton::server::Server;
use pelton::{Consumer, Engine, InitialPosition, RecvError, Sender, SubscriptionKind};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;

type Error = Box<dyn std::error::Error + Send + Sync>;

const WORKERS: usize = 4;
const SHUTDOWN_WAIT: Duration = Duration::from_secs(10);

struct App {
    engine: Engine,
    orders: Sender,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    // The engine reports warnings through `tracing`.
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let mut args = std::env::args().skip(1);
    let [dir, http, pulsar] = ["orders.data", "127.0.0.1:3000", "127.0.0.1:6650"]
        .map(|default| args.next().unwrap_or(default.into()));

    let engine = Engine::builder(dir).open()?;
    let orders = engine.topic("orders").begin().await?;
    let invoices = engine.topic("invoices").begin().await?;
    // A topic keeps only what a subscription needs, and the mailer may connect much later.
    invoices
        .begin_create_subscription("mailer", InitialPosition::Earliest)
        .await?;

    let invoices = invoices.sender().begin().await?;
    let (stop, stopping) = watch::channel(());
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let queue = orders
            .subscribe("billing")
            .kind(SubscriptionKind::Shared)
            .window(16)
            .redelivery_backoff(Duration::from_millis(100), Duration::from_secs(60));
        workers.spawn(work(
            queue.begin().await?,
            invoices.clone(),
            stopping.clone(),
        ));
    }

    let server = Server::builder().pulsar(pulsar).start(&engine)?;
    let orders = orders.sender().begin().await?;
    let app = Arc::new(App { engine, orders });
    let routes = Router::new()
        .route("/orders", post(place_order))
        .route("/metrics", get(metrics))
        .with_state(Arc::clone(&app));
    let listener = TcpListener::bind(http).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let url = server.pulsar_url().unwrap_or_default();
    println!("ready: {url} http://{}", listener.local_addr()?);
    axum::serve(listener, routes)
        .with_graceful_shutdown(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        })
        .await?;

    // Each part stops before those that it sends to. Orders that are left wait on disk.
    drop(stop);
    let results = workers.join_all().await;
    server.begin_shutdown(SHUTDOWN_WAIT).await;
    let report = app.engine.begin_shutdown(SHUTDOWN_WAIT).await;
    println!("{report}");
    match report.clean {
        true => results.into_iter().collect(),
        false => Err(report.to_string().into()),
    }
}

/// Responds once the order is synced to disk.
async fn place_order(State(app): State<Arc<App>>, order: Bytes) -> Result<StatusCode, Failure> {
    // Concurrent orders share a sync.
    app.orders
        .store_async(&order[..])
        .await
        .map_err(unavailable)?;
    Ok(StatusCode::ACCEPTED)
}

async fn metrics(State(app): State<Arc<App>>) -> Result<impl IntoResponse, Failure> {
    let metrics = app.engine.begin_metrics().await.map_err(unavailable)?;
    let headers = [(CONTENT_TYPE, pelton::PROMETHEUS_CONTENT_TYPE)];
    Ok((headers, metrics.to_prometheus()))
}

type Failure = (StatusCode, String);

fn unavailable(error: impl std::error::Error) -> Failure {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

/// Bills orders until `stopping` closes.
async fn work(
    queue: Consumer,
    invoices: Sender,
    mut stopping: watch::Receiver<()>,
) -> Result<(), Error> {
    let mut orders = queue.into_message_stream();
    loop {
        // Receiving is cancel safe, so the branch that loses takes no order with it.
        let received = tokio::select! {
            _ = stopping.changed() => return Ok(()),
            received = orders.next() => received,
        };
        let order = match received {
            // Clients can send orders too, and one of those may be encrypted.
            Some(Err(error @ RecvError::Undecodable { .. })) => {
                eprintln!("{error}");
                continue;
            }
            Some(received) => received?,
            None => return Ok(()),
        };
        let invoice = [b"invoice for ", order.payload()].concat();
        // The ack follows the receipt, so a crash can repeat an invoice but cannot lose one.
        match invoices.store_async(&invoice).await {
            Ok(_) => order.ack(),
            Err(error) => {
                eprintln!("{error}");
                order.nack();
            }
        }
    }
}
