//! A market-data feed with three subscribers: a recorder that needs every quote, a screen that stalls,
//! and a trader that joins late.
//!
//! `cargo run -p pelton-example-feed`
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "an application has its own threads"
)]

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::thread;

use pelton::{Consumer, Engine, Message, Sender};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SYMBOLS: u64 = 200;
const QUOTES: u64 = 100_000;

/// The state of a subscriber.
#[derive(Debug, Default)]
struct Board {
    prices: BTreeMap<Vec<u8>, u64>,
    received: u64,
    missed: u64,
}

/// Quotes each price for one symbol after the other. So prices only rise.
fn publish(sender: &Sender, prices: Range<u64>) -> Result<()> {
    for price in prices {
        let symbol = format!("SYM{}", price % SYMBOLS);
        sender.send(Message::new(&price.to_le_bytes()).key(symbol.as_bytes()))?;
    }
    Ok(sender.flush()?)
}

/// Receives until the feed ends.
fn follow(mut consumer: Consumer) -> Result<Board> {
    let mut board = Board::default();
    for quote in consumer.messages() {
        let quote = quote?;
        board.received += 1;
        board.missed += quote.missed();
        let price = u64::from_le_bytes(quote.payload().try_into()?);
        let symbol = quote.key().ok_or("a quote has no symbol")?;
        if board.prices.insert(symbol.to_vec(), price) >= Some(price) {
            return Err("a quote is older than the one before it".into());
        }
        quote.ack();
    }
    Ok(board)
}

/// Returns the boards of the recorder, the screen and the trader.
fn run() -> Result<[Board; 3]> {
    let engine = Engine::in_memory().open()?;
    let quotes = engine.topic("quotes").open()?;
    quotes.set_compaction(true)?;

    let recorder = quotes.subscribe("recorder").open()?;
    let recorder = thread::spawn(|| follow(recorder));
    // It receives nothing until the end, and still holds up nobody.
    let screen = quotes.subscribe("screen").keep_newest(1_000).open()?;

    let sender = quotes.sender().open()?;
    publish(&sender, 0..QUOTES / 2)?;
    // It gets the latest quote of each symbol, and then every new one.
    let trader = quotes.subscribe("trader").read_compacted().open()?;
    let trader = thread::spawn(|| follow(trader));
    publish(&sender, QUOTES / 2..QUOTES)?;
    quotes.terminate()?;

    let [recorder, trader] =
        [recorder, trader].map(|it| it.join().expect("a subscriber has panicked"));
    Ok([recorder?, follow(screen)?, trader?])
}

fn main() -> Result<()> {
    for (name, board) in ["recorder", "screen", "trader"].into_iter().zip(run()?) {
        let (received, missed, symbols) = (board.received, board.missed, board.prices.len());
        println!("{name}: received {received} quotes of {symbols} symbols, missed {missed}");
    }
    Ok(())
}

#[test]
fn every_subscriber_ends_with_the_latest_prices() {
    let boards = run().unwrap();
    let counts = boards.each_ref().map(|it| (it.received, it.missed));
    assert_eq!(
        counts,
        [
            (QUOTES, 0),
            (1_000, QUOTES - 1_000),
            (SYMBOLS + QUOTES / 2, 0)
        ]
    );
    assert!(boards.iter().all(|it| it.prices == boards[0].prices));
}
