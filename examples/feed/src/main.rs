//! A market-data feed with four subscribers. The screen is that of `docs/embedding/RECIPES.md`: it stalls, and then
//! starts again from the latest prices. The recorder needs every quote, the ticker shows only the
//! newest ones, and the trader joins late.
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

use pelton::{Consumer, Engine, InitialPosition, Message, ReceivedMessage, Sender};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SUBSCRIBERS: [&str; 4] = ["recorder", "ticker", "screen", "trader"];
const SYMBOLS: u64 = 200;
const QUOTES: u64 = 100_000;

/// The state of a subscriber.
#[derive(Debug, Default)]
struct Board {
    prices: BTreeMap<Vec<u8>, u64>,
    received: u64,
    missed: u64,
}

impl Board {
    fn apply(&mut self, quote: &ReceivedMessage) -> Result<()> {
        self.received += 1;
        let price = u64::from_le_bytes(quote.payload().try_into()?);
        let symbol = quote.key().ok_or("a quote has no symbol")?;
        if self.prices.insert(symbol.to_vec(), price) >= Some(price) {
            return Err("a quote is older than the one before it".into());
        }
        Ok(())
    }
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
        board.missed += quote.missed();
        board.apply(&quote)?;
        quote.ack();
    }
    Ok(board)
}

/// Like [`follow`], but starts again from the latest prices after it has missed quotes. One of those
/// may have been the last of its symbol.
fn follow_and_recover(mut consumer: Consumer) -> Result<Board> {
    let mut board = Board::default();
    loop {
        for quote in consumer.messages() {
            let quote = quote?;
            if quote.missed() > 0 {
                board.missed += quote.missed();
                break;
            }
            board.apply(&quote)?;
            quote.ack();
        }
        if consumer.reached_end() {
            return Ok(board);
        }
        board.prices.clear();
        consumer.seek(InitialPosition::Earliest)?;
    }
}

/// Returns the boards of the [`SUBSCRIBERS`].
fn run() -> Result<[Board; 4]> {
    let engine = Engine::in_memory().open()?;
    let quotes = engine.topic("quotes").open()?;
    quotes.set_compaction(true)?;

    let recorder = quotes.subscribe("recorder").open()?;
    let recorder = thread::spawn(|| follow(recorder));
    // These two receive nothing until the end, and still hold up nobody.
    let ticker = quotes.subscribe("ticker").keep_newest(1_000).open()?;
    let screen = quotes
        .subscribe("screen")
        .non_durable()
        .read_compacted()
        .keep_newest(10_000)
        .open()?;

    let sender = quotes.sender().open()?;
    publish(&sender, 0..QUOTES / 2)?;
    // It gets the latest quote of each symbol, and then every new one.
    let trader = quotes.subscribe("trader").read_compacted().open()?;
    let trader = thread::spawn(|| follow(trader));
    publish(&sender, QUOTES / 2..QUOTES)?;
    quotes.terminate()?;

    let [recorder, trader] =
        [recorder, trader].map(|it| it.join().expect("a subscriber has panicked"));
    Ok([
        recorder?,
        follow(ticker)?,
        follow_and_recover(screen)?,
        trader?,
    ])
}

fn main() -> Result<()> {
    for (name, board) in SUBSCRIBERS.into_iter().zip(run()?) {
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
            (SYMBOLS, QUOTES - 10_000),
            (SYMBOLS + QUOTES / 2, 0)
        ]
    );
    assert!(boards.iter().all(|it| it.prices == boards[0].prices));
}
