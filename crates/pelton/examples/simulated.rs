//! Tests a handler in deterministic simulation: despite power failures, every order with a receipt
//! must be booked.
//!
//! `cargo run -p pelton --example simulated`
//!
//! A failure prints the seed that reproduces it.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use pelton::{Driver, Engine, HandlerGuard, InitialPosition, SubscriptionKind, Verdict};

const ORDERS: u32 = 40;

/// The code under test. It books each order, but nacks every third one on its first delivery.
async fn start_booking(
    engine: &Engine,
    booked: mpsc::Sender<u32>,
) -> Result<HandlerGuard, Box<dyn Error>> {
    let orders = engine.topic("orders").begin().await?;
    let bookings = orders
        .subscribe("bookings")
        .kind(SubscriptionKind::Shared)
        .redelivery_backoff(Duration::from_millis(10), Duration::from_secs(60))
        .initial(InitialPosition::Earliest);
    let handler = bookings.begin_handler(move |order| {
        for message in order.messages() {
            let Ok(number) = message.payload.try_into().map(u32::from_le_bytes) else {
                return Verdict::Reject;
            };
            let fails = number % 3 == 0 && order.redelivery_count() == 0;
            if fails || booked.send(number).is_err() {
                return Verdict::Nack;
            }
        }
        Verdict::Ack
    });
    Ok(handler.await?)
}

/// Runs one seed, and returns how often each order was booked.
fn shop(seed: u64) -> Result<BTreeMap<u32, u32>, Box<dyn Error>> {
    let world = Engine::simulated(seed);
    let (sender, bookings) = mpsc::channel();
    let mut receipted = 0;
    while receipted < ORDERS {
        let (engine, mut driver) = world.open()?;
        let _guard = driver.run_until(start_booking(&engine, sender.clone()))?;
        receipted = take_orders(&engine, &mut driver, receipted, 1 + world.below(10))?;
        // Orders whose acks are not yet durable will be redelivered.
        world.cut_power(driver);
    }
    let (engine, mut driver) = world.open()?;
    let _guard = driver.run_until(start_booking(&engine, sender))?;
    driver.run_for(Duration::from_secs(3_600)); // simulated time
    let mut booked = BTreeMap::new();
    for order in bookings.try_iter() {
        *booked.entry(order).or_insert(0) += 1;
    }
    Ok(booked)
}

fn take_orders(
    engine: &Engine,
    driver: &mut Driver,
    first: u32,
    count: u64,
) -> Result<u32, Box<dyn Error>> {
    let orders = driver.run_until(engine.topic("orders").begin())?;
    let shop = driver.run_until(orders.sender().begin())?;
    let last = ORDERS.min(first + u32::try_from(count)?);
    for order in first..last {
        driver.run_until(shop.store_async(&order.to_le_bytes()))?;
    }
    Ok(last)
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut again = 0;
    for seed in 0..100 {
        let booked = shop(seed)?;
        let missing = (0..ORDERS).find(|order| !booked.contains_key(order));
        assert_eq!(missing, None, "seed {seed}: an order was lost");
        again += booked.values().map(|times| times - 1).sum::<u32>();
    }
    println!(
        "100 seeds: all {ORDERS} orders were booked in each; {again} were redelivered after a power cut"
    );
    Ok(())
}
