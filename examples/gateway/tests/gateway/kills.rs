//! Kills the gateway while orders are in flight, and finds each order exactly once.
//!
//! `PELTON_GATEWAY_SEED` chooses other points for the kills.

use std::collections::BTreeMap;

use pelton::{Engine, InitialPosition};

use crate::harness::{Connection, Gateway, PATIENCE, SEGMENT_BYTES, order};
use crate::volume::volume;

const CLIENTS: u64 = 3;
/// The orders that each client keeps unanswered.
const WINDOW: u64 = 12;

/// Every seventh order is invalid.
fn quantity(number: u64) -> u32 {
    (number % 7) as u32
}

fn cents(number: u64) -> u64 {
    250 * u64::from(quantity(number))
}

#[derive(Default)]
struct Client {
    id: u64,
    sent: u64,
    /// Replies come in order, so this is also the number of the last answered order.
    answered: u64,
    duplicates: u64,
}

impl Client {
    fn order(&self, number: u64) -> Vec<u8> {
        order(self.id, number, 0, quantity(number))
    }

    /// Connects, and resends what has no reply.
    fn connect(&self, gateway: &Gateway) -> Connection {
        let connection = gateway.connect();
        for number in self.answered + 1..=self.sent {
            connection.send(&self.order(number));
        }
        connection
    }

    fn send_next(&mut self, connection: &Connection) {
        self.sent += 1;
        connection.send(&self.order(self.sent));
    }

    fn fill_window(&mut self, connection: &Connection) {
        while self.sent - self.answered < WINDOW {
            self.send_next(connection);
        }
    }

    /// Checks the next reply. Only the orders up to `resent` may be duplicates.
    fn accept(&mut self, line: &str, resent: u64) {
        self.answered += 1;
        let number = self.answered;
        if number <= resent && line == format!("{number} duplicate") {
            self.duplicates += 1;
        } else if quantity(number) == 0 {
            assert_eq!(line, format!("{number} rejected zero quantity"));
        } else {
            assert_eq!(line, format!("{number} booked {}", cents(number)));
        }
    }
}

/// Keeps every client's window full, and kills the gateway after a random number of replies.
fn run_and_kill(gateway: Gateway, clients: &mut [Client], random: &mut fastrand::Rng) {
    let mut connections = Vec::new();
    for client in clients.iter_mut() {
        let (connection, resent) = (client.connect(&gateway), client.sent);
        client.fill_window(&connection);
        connections.push((client, connection, resent));
    }
    // Early kills find the stages still busy with the previous run's orders.
    for _ in 0..random.u64(1..=3 * CLIENTS * WINDOW) {
        let (client, connection, resent) = random.choice(&mut connections).unwrap();
        client.accept(&connection.line().expect("a reply"), *resent);
        client.fill_window(connection);
    }
    gateway.kill();
    // A reply that has left the gateway is a promise, so its order is not resent.
    for (client, mut connection, resent) in connections {
        while let Some(line) = connection.line() {
            client.accept(&line, resent);
        }
    }
}

/// Gets a reply for every order. `duplicate` does not say that an order has left the pipeline, so
/// new orders follow, one at a time and to both of its ends.
fn finish(gateway: Gateway, clients: &mut [Client]) {
    for client in clients {
        let (mut connection, resent) = (client.connect(&gateway), client.sent);
        while client.answered < resent + 2 || quantity(client.answered) != 0 {
            if client.answered == client.sent {
                client.send_next(&connection);
            }
            client.accept(&connection.line().expect("a reply"), resent);
        }
    }
    gateway.kill();
}

/// Returns the payloads of a topic, by client.
fn stored(engine: &Engine, topic: &str) -> BTreeMap<u64, Vec<Vec<u8>>> {
    let topic = engine.topic(topic).open().unwrap();
    let mut reader = topic.reader(InitialPosition::Earliest).open().unwrap();
    let mut payloads = BTreeMap::<_, Vec<_>>::new();
    while reader.has_message_available().unwrap() {
        let entry = reader.read_timeout(PATIENCE).unwrap().expect("an entry");
        for message in entry.messages() {
            let client = u64::from_le_bytes(*message.payload.first_chunk().unwrap());
            payloads
                .entry(client)
                .or_default()
                .push(message.payload.to_vec());
        }
    }
    payloads
}

#[test]
fn every_order_takes_effect_exactly_once() {
    let seed = std::env::var("PELTON_GATEWAY_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    let dir = tempfile::tempdir().unwrap();
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|id| Client {
            id,
            ..Client::default()
        })
        .collect();

    // The number of kills that left orders unanswered, and that left work for each stage.
    let mut hits = BTreeMap::<&str, usize>::new();
    let mut gateway = Gateway::start(dir.path());
    let kills = volume(48, 120);
    for _ in 0..kills {
        run_and_kill(gateway, &mut clients, &mut random);
        let unanswered = clients.iter().any(|client| client.answered < client.sent);
        *hits.entry("clients").or_default() += usize::from(unanswered);
        gateway = Gateway::start(dir.path());
        for stage in ["orders/validate", "valid/price", "priced/book"] {
            *hits.entry(stage).or_default() += usize::from(gateway.backlogs[stage] > 0);
        }
    }
    finish(gateway, &mut clients);

    let engine = Engine::builder(dir.path())
        .segment_bytes(SEGMENT_BYTES)
        .open()
        .unwrap();
    for topic in ["booked", "invoices", "rejected"] {
        let mut stored = stored(&engine, topic);
        for client in &clients {
            let expected = (1..=client.sent).filter_map(|number| {
                let result = match (topic, quantity(number)) {
                    ("rejected", 0) => b"zero quantity".to_vec(),
                    ("rejected", _) | (_, 0) => return None,
                    _ => cents(number).to_le_bytes().to_vec(),
                };
                Some([client.order(number), result].concat())
            });
            let expected: Vec<_> = expected.collect();
            let found = stored.remove(&client.id).unwrap_or_default();
            for (found, expected) in found.iter().zip(&expected) {
                assert_eq!(found, expected, "in {topic}");
            }
            assert_eq!(
                found.len(),
                expected.len(),
                "client {} in {topic}",
                client.id
            );
        }
        assert!(stored.is_empty(), "{topic} has orders that nobody sent");
    }

    let orders: u64 = clients.iter().map(|client| client.sent).sum();
    let duplicates: u64 = clients.iter().map(|client| client.duplicates).sum();
    println!("{orders} orders, {duplicates} duplicates; of {kills} kills, these hit: {hits:?}");
    assert!(hits["clients"] >= kills * 5 / 6, "{hits:?}");
    assert!(hits.values().all(|&it| it >= kills / 12), "{hits:?}");
    assert!(
        duplicates >= kills as u64 * 5 / 6,
        "only {duplicates} orders were stored but unanswered"
    );
}
