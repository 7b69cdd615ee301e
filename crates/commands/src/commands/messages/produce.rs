//! `pelton produce`: sends messages and waits until they are stored.

use std::io::{self, IsTerminal as _};
use std::thread::Builder;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crossbeam_channel::{Receiver, TryRecvError, bounded};
use pelton::threading::Clock;
use pelton_client::{Client, Event, ProducerId};
use pelton_load::units;
use pelton_wire::{KeyValue, MessageMetadata, Values};
use serde_json::json;

use super::input::{self, Burst};
use super::record::Record;
use crate::args::messages::Produce;
use crate::outcome::{CliError, json_line, print, warn};

/// Limits on what awaits a receipt.
const UNCONFIRMED_MAX: u64 = 4_000;
const UNCONFIRMED_BYTES_MAX: usize = 16 << 20;

/// A server may hold receipts back, for example at a backlog quota. Pulsar's clients wait as long.
const RECEIPT_NS: u64 = 30_000_000_000;

struct Sender {
    client: Client,
    /// The topic of each producer.
    partitions: Vec<String>,
    prints_ids: bool,
    sent: u64,
    stored: u64,
}

pub(crate) fn run(args: &Produce) -> Result<(), CliError> {
    let mut client = args.server.connect()?;
    let partitions = client.partitions(args.topic.name())?;
    for partition in &partitions {
        client.open_producer(partition)?;
    }
    if args.messages.is_empty() && args.file.is_none() && io::stdin().is_terminal() {
        warn("type one message a line, and Ctrl-D to end");
    }
    // Input is read on another thread, so that this one answers the server's pings meanwhile.
    let records = input::records(args, client.message_bytes_max());
    let wake = client.waker()?;
    let (queue, queued) = bounded(8);
    let reader = Builder::new().spawn(move || {
        for burst in records {
            let is_last = burst.iter().any(Result::is_err);
            if queue.send(burst).is_err() || is_last {
                break;
            }
            wake();
        }
        drop(queue);
        wake();
        // A wake-up is lost if its descriptor is closed before the poll.
        wake
    });
    let _reader = reader.map_err(CliError::failed)?;
    let mut sender = Sender {
        client,
        partitions,
        prints_ids: args.json,
        sent: 0,
        stored: 0,
    };
    let result = sender.send_all(&queued);
    let stored = format!(
        "stored {} in {}",
        units::many(sender.stored, "message"),
        args.topic.name()
    );
    match result {
        Err(CliError::Failed(why)) if sender.sent > 0 => {
            Err(CliError::Failed(format!("{why} ({stored})")))
        }
        Ok(()) if !args.json => print(&format!("{}\n", pelton_load::text::printable(&stored))),
        result => result,
    }
}

impl Sender {
    /// After bad input, what came before it is still stored.
    fn send_all(&mut self, bursts: &Receiver<Burst>) -> Result<(), CliError> {
        let clock = Clock::new();
        let (mut end, mut records) = (None, Burst::new().into_iter());
        let mut progress_ns = clock.now_ns();
        loop {
            while end.is_none() && self.has_room() {
                match records.next() {
                    Some(Ok(record)) => end = self.send(&record).err().map(Err),
                    Some(Err(why)) => end = Some(Err(CliError::Failed(why))),
                    None => match bursts.try_recv() {
                        Ok(burst) => records = burst.into_iter(),
                        Err(TryRecvError::Disconnected) => end = Some(Ok(())),
                        Err(TryRecvError::Empty) => break,
                    },
                }
            }
            if let Some(result) = end.take_if(|_| self.stored == self.sent) {
                return result;
            }
            let before = self.stored;
            self.poll()?;
            if self.stored > before || self.stored == self.sent {
                progress_ns = clock.now_ns();
            } else if clock.now_ns() - progress_ns > RECEIPT_NS {
                return Err(CliError::failed(
                    "no receipt came for 30 s; check the topic's backlog quota and the server's health",
                ));
            }
        }
    }

    fn has_room(&self) -> bool {
        let bytes = (0..self.partitions.len()).map(|it| self.client.unconfirmed(ProducerId(it)).1);
        self.sent - self.stored < UNCONFIRMED_MAX && bytes.sum::<usize>() < UNCONFIRMED_BYTES_MAX
    }

    fn send(&mut self, record: &Record) -> Result<(), CliError> {
        // The protocol's key is text, and has a flag for binary keys in base64.
        let key = record
            .key
            .as_ref()
            .map(|key| String::from_utf8(key.clone()).map_err(|_| STANDARD.encode(key)));
        let key_text = key.as_ref().map(|(Ok(text) | Err(text))| text);
        let properties = Vec::from_iter(record.properties.iter().map(|(name, value)| KeyValue {
            key: name.as_bytes(),
            value: value.as_bytes(),
        }));
        let metadata = MessageMetadata {
            partition_key: key_text.map(String::as_bytes),
            partition_key_b64_encoded: key.as_ref().map(Result::is_err),
            properties: Values::new(&properties),
            event_time: record.event_time_ms,
            ..MessageMetadata::default()
        };
        let turn = key_text.map_or(self.sent as usize, |key| java_hash(key));
        let producer = ProducerId(turn % self.partitions.len());
        let sent = self
            .client
            .send(producer, metadata, &record.payload, self.sent);
        sent.map_err(|why| {
            CliError::Failed(format!("cannot send message {}: {why}", self.sent + 1))
        })?;
        self.sent += 1;
        Ok(())
    }

    fn poll(&mut self) -> Result<(), CliError> {
        let mut lines = String::new();
        let polled = self.client.poll(Duration::from_secs(1), |event| match event {
            Event::Receipt { producer, tag, id } => {
                self.stored += 1;
                if self.prints_ids {
                    let id = format!("{}:{}", id.ledger_id.cast_signed(), id.entry_id.cast_signed());
                    lines += &json_line(json!({ "index": tag, "topic": self.partitions[producer.0], "id": id }));
                }
            }
            Event::ProducerReattached(_) if self.stored < self.sent => {
                warn("reconnected; unless the topic deduplicates, recent messages may be stored twice");
            }
            _ => {}
        });
        if !lines.is_empty() {
            print(&lines)?;
        }
        Ok(polled?)
    }
}

/// The default hash of the Java client, so that a key goes to the same partition.
fn java_hash(key: &str) -> usize {
    let hash = key.encode_utf16().fold(0_u32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(unit.into())
    });
    (hash & (u32::MAX >> 1)) as usize
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_hash_like_java_strings() {
        assert_eq!(super::java_hash("hello"), 99_162_322);
        assert_eq!(
            super::java_hash("polygenelubricants"),
            0,
            "its hashCode is Integer.MIN_VALUE"
        );
    }
}
