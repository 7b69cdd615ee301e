//! Publishes the lines of a file to a durable topic, restarts the engine, and receives the lines
//! that were not acknowledged.
//!
//! `cargo run -p pelton --example replay_file -- events.ndjson`
//!
//! Without an argument, it uses a few built-in lines.

use std::error::Error;
use std::time::Duration;

use pelton::{Engine, InitialPosition, Message};

/// Sample earthquake events, after the USGS feed.
const BUILT_IN: &str = r#"{"time_ms":1517363399650,"key":"uw","mag":0.31,"place":"37km NNE of Amboy, Washington"}
{"time_ms":1517364015660,"key":"mb","mag":1.35,"place":"20km NNE of Lima, Montana"}
{"time_ms":1517364031800,"key":"us","mag":5.3,"place":"50km NNW of Sangiang, Indonesia"}
{"time_ms":1517364200000,"key":"uw","mag":1.1,"place":"8km S of Duvall, Washington"}
"#;

fn main() -> Result<(), Box<dyn Error>> {
    let text = match std::env::args().nth(1) {
        Some(path) => std::fs::read_to_string(&path).map_err(|error| {
            format!("reading {path:?} failed: {error}; pass a file with one event per line")
        })?,
        None => BUILT_IN.to_owned(),
    };
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    let directory = tempfile::tempdir()?;

    let engine = Engine::builder(directory.path()).open()?;
    let events = engine.topic("events").open()?; // receipts after fdatasync
    let mut reader = events
        .subscribe("reader")
        .initial(InitialPosition::Earliest)
        .open()?;

    let started_ns = engine.clock().now_ns();
    let sender = events.sender().name("replay").open()?;
    for line in &lines {
        let message = match field(line, "key") {
            Some(key) => Message::new(line.as_bytes()).key(key.as_bytes()),
            None => Message::new(line.as_bytes()),
        };
        sender.send(message)?;
    }
    sender.flush()?;
    let elapsed_us = (engine.clock().now_ns() - started_ns) / 1_000;
    println!("{} lines stored and synced in {elapsed_us} us", lines.len());

    // Acknowledge only the first half before shutting down.
    let half = lines.len() / 2;
    for (line, event) in lines[..half].iter().zip(reader.messages()) {
        let event = event?;
        assert_eq!(event.payload(), line.as_bytes(), "in the order of the file");
        event.ack();
    }
    reader.flush_acks()?;
    drop((sender, reader, events));
    println!("stopped: {:?}", engine.shutdown(Duration::from_secs(5)));

    let engine = Engine::builder(directory.path()).open()?;
    let events = engine.topic("events").open()?;
    let mut reader = events.subscribe("reader").open()?;
    for (line, event) in lines[half..].iter().zip(reader.messages()) {
        let event = event?;
        assert_eq!(
            event.payload(),
            line.as_bytes(),
            "exactly the unacknowledged lines"
        );
        event.ack();
    }
    reader.flush_acks()?;
    println!(
        "{} lines received after reopening, {} before",
        lines.len() - half,
        half
    );
    Ok(())
}

/// Extracts a JSON string field. Escapes are not supported.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(&format!("\"{name}\":\""))?;
    rest.split_once('"').map(|(value, _)| value)
}
