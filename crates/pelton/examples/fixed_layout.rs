//! Writes structs straight into a producer's queue, and reads them where they were delivered.
//!
//! `cargo run -p pelton --example fixed_layout`

use std::borrow::Cow;
use std::error::Error;

use pelton::Engine;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

#[derive(Clone, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct Order {
    id: u64,
    cents: u32,
    quantity: u32,
}

/// Borrows the order if the payload is aligned, and otherwise copies it. Returns `None` for a payload
/// of another size.
fn order_in(payload: &[u8]) -> Option<Cow<'_, Order>> {
    match Order::ref_from_bytes(payload) {
        Ok(order) => Some(Cow::Borrowed(order)),
        Err(_) => Order::read_from_bytes(payload).ok().map(Cow::Owned),
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let engine = Engine::builder(dir.path()).open()?;
    let topic = engine.topic("orders").open()?;
    let mut consumer = topic.subscribe("billing").open()?;
    // Claims and batches need a producer instead of a sender.
    let mut producer = topic.producer().open()?;

    for id in 1..=3 {
        let mut claim = producer.claim_with_key(b"customer-7", size_of::<Order>())?;
        let order = Order::mut_from_bytes(claim.payload_mut()).expect("a claim is aligned");
        (order.id, order.cents, order.quantity) = (id, 1_999, 2);
        claim.commit();
    }
    for id in 1..=3 {
        let message = consumer.recv_message()?;
        let order = order_in(message.payload()).ok_or("not an order")?;
        assert!(order.id == id && matches!(order, Cow::Borrowed(_)));
        println!("in place: {order:?}");
        message.ack();
    }

    // Only the first message of a batch is sure to be aligned.
    let orders = [4, 5].map(|id| Order {
        id,
        cents: 250,
        quantity: 1,
    });
    producer.send_batch(orders.iter().map(IntoBytes::as_bytes))?;
    for (id, message) in (4..=5).zip(consumer.messages()) {
        let message = message?;
        let order = order_in(message.payload()).ok_or("not an order")?;
        assert_eq!(order.id, id);
        println!("from a batch: {order:?}");
        message.ack();
    }
    Ok(())
}

#[test]
fn every_order_is_read() {
    main().unwrap();
}
