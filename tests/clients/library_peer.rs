//! The library's side of `both_sides.py`: `library_peer DIR` opens the directory, answers each line
//! of JSON on its input with one on its output, and shuts down when the input ends.
//! `library_peer DIR MESSAGE_BYTES` also serves clients with that size limit, and first prints its URL.
//!
//! Payloads and keys are text with one character for each byte.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use pelton::server::Server;
use pelton::{
    Consumer, Engine, InitialPosition, Message, Position, ReceivedMessage, RecvError,
    SubscriptionKind,
};
use serde_json::{Value, json};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Peer {
    engine: Engine,
    /// By topic and subscription.
    consumers: BTreeMap<(String, String), Consumer>,
}

fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let mut builder = Engine::builder(args.next().ok_or("no directory")?).shards(2);
    let message_bytes = args.next().map(|it| it.parse::<u32>()).transpose()?;
    if let Some(bytes) = message_bytes {
        // The server leaves this much of an entry for metadata.
        builder = builder.entry_bytes_max(bytes + (16 << 10));
    }
    let mut peer = Peer {
        engine: builder.open()?,
        consumers: BTreeMap::new(),
    };
    let serve = |_| Server::builder().pulsar("127.0.0.1:0").start(&peer.engine);
    let server = message_bytes.map(serve).transpose()?;
    if let Some(server) = &server {
        println!("{}", server.pulsar_url().unwrap_or_default());
    }
    for line in std::io::stdin().lines() {
        let reply = peer.answer(&serde_json::from_str(&line?)?);
        let reply = reply.unwrap_or_else(|error| json!({ "failed": error.to_string() }));
        println!("{reply}");
    }
    drop(server);
    peer.engine.shutdown(TIMEOUT);
    Ok(())
}

impl Peer {
    fn answer(&mut self, request: &Value) -> Result<Value> {
        if request["op"] == "close" {
            let mut consumers = std::mem::take(&mut self.consumers).into_values();
            consumers.try_for_each(Consumer::close)?;
            return Ok(Value::Null);
        }
        let name = text(&request["topic"]);
        let topic = self.engine.topic(name).open()?;
        let key = (name.to_owned(), text(&request["subscription"]).to_owned());
        match text(&request["op"]) {
            "policy" => {
                let policy = serde_json::from_value(request["policy"].clone())?;
                topic.update_policy(|it| it.clone_from(&policy))?;
            }
            "subscribe" => {
                let subscribe = topic.subscribe(&key.1).kind(SubscriptionKind::Shared);
                let consumer = subscribe.initial(InitialPosition::Earliest).open()?;
                self.consumers.insert(key, consumer);
            }
            "create" => drop(
                topic
                    .subscribe(&key.1)
                    .kind(SubscriptionKind::Shared)
                    .open()?,
            ),
            "send" => return send(&mut topic.producer().allow_mixed_keys().open()?, request),
            "receive" => {
                let consumer = self.consumers.get_mut(&key).ok_or("not open")?;
                return receive(consumer, request);
            }
            op => return Err(format!("unknown op {op:?}").into()),
        }
        Ok(Value::Null)
    }
}

/// Sends `messages` as one entry, or one for each key, and returns the positions.
fn send(producer: &mut pelton::Producer, request: &Value) -> Result<Value> {
    let all = request["messages"].as_array().ok_or("no messages")?;
    let owned = Vec::from_iter(all.iter().map(|it| {
        let properties = it["properties"].as_object().into_iter().flatten();
        let properties = Vec::from_iter(properties.map(|(name, it)| (&**name, text(it))));
        (bytes(&it["data"]), bytes(&it["key"]), properties)
    }));
    let messages = all.iter().zip(&owned).map(|(it, (data, key, properties))| {
        let mut message = Message::new(data)
            .properties(properties)
            .event_time_ms(it["event_time"].as_u64().unwrap_or(0))
            .deliver_at_ms(it["deliver_at"].as_u64().unwrap_or(0));
        message.key = it["key"].is_string().then_some(key);
        message
    });
    let receipts = match request["by_key"] == true {
        true => producer.send_batch_by_key(messages)?,
        false => vec![producer.send_batch(messages)?],
    };
    receipts.iter().map(|it| Ok(id(it.wait()?))).collect()
}

/// Receives and settles one message. Returns null on a timeout.
fn receive(consumer: &mut Consumer, request: &Value) -> Result<Value> {
    let timeout = (request["timeout_ms"].as_u64()).map_or(TIMEOUT, Duration::from_millis);
    let message = match consumer.recv_message_timeout(timeout) {
        Ok(Some(message)) => message,
        Ok(None) => return Ok(Value::Null),
        Err(RecvError::Undecodable {
            position, cause, ..
        }) => return Ok(json!({ "entry": id(position), "undecodable": format!("{cause:?}") })),
        Err(error) => return Err(error.into()),
    };
    let described = describe(&message);
    match text(&request["outcome"]) {
        "ack" => message.ack(),
        "nack" => message.nack(),
        "reject" => message.reject(),
        outcome => return Err(format!("unknown outcome {outcome:?}").into()),
    }
    Ok(described)
}

fn describe(received: &ReceivedMessage) -> Value {
    let (message, entry) = (received.message(), received.entry());
    let as_text = |bytes: &[u8]| String::from_iter(bytes.iter().copied().map(char::from));
    json!({
        "data": as_text(message.payload),
        "key": message.key.map(as_text),
        "properties": BTreeMap::from_iter(message.properties.iter().chain(entry.properties())),
        "event_time": message.event_time_ms,
        "entry": id(received.position()),
        "index": received.index(),
        "batch": entry.batch_messages(),
        "deliver_at": entry.deliver_at_ms(),
        "redeliveries": received.redelivery_count(),
    })
}

fn id(position: Position) -> Value {
    json!([position.ledger, position.entry])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn bytes(value: &Value) -> Vec<u8> {
    text(value).chars().map(|it| it as u8).collect()
}
