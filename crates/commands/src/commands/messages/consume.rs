//! `pelton consume`: prints messages, and acks them once they are written.

use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pelton::Position;
use pelton::threading::Clock;
use pelton_client::{Client, ConsumerId, Event, Subscription};
use pelton_codec::native::Frame;
use pelton_codec::{Decoder, Stored};
use pelton_load::text::printable;
use pelton_shard::broker::storage::EntryMeta;
use pelton_shard::{has_lost_reader, nanos};
use pelton_wire::commands::{InitialPosition, Message, SubType};
use pelton_wire::{Entry, MessageId, Values};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::record::Printed;
use crate::args::messages::{Consume, Start};
use crate::args::workload::SubscriptionType;
use crate::outcome::{CliError, check_stdout, json_line, warn};
use crate::signals::stop_flag;

/// The permits of each partition.
const WINDOW: u64 = 1_000;

/// The longest wait between two looks at the stop flag and `--idle`.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

struct Partition {
    name: String,
    decoder: Decoder,
    /// Permits that were used and not granted again.
    used: u32,
    /// The entries to ack, each with the bitmap of its messages that remain unacked.
    acks: Vec<(Position, Vec<i64>)>,
}

/// Turns entries into output and acks.
struct Printer {
    partitions: Vec<Partition>,
    as_json: bool,
    is_terminal: bool,
    /// Messages until `--count` is reached.
    left: u64,
    output: Vec<u8>,
    has_failures: bool,
}

pub(crate) fn run(args: &Consume) -> Result<(), CliError> {
    if args.subscription.is_some() && args.count.is_none() && !args.ack && prints_to_pipe() {
        return Err(CliError::Usage(
            "a pipe buffers output, so --subscription could ack messages that nobody reads; \
             add --count N to take only that many, or --ack if the reader takes all"
                .to_owned(),
        ));
    }
    let mut client = args.server.connect()?;
    let window = args.count.map_or(WINDOW, |count| count.min(WINDOW)) as u32;
    let count = args.count.unwrap_or(u64::MAX);
    let mut printer = Printer {
        partitions: subscribe(&mut client, args, window)?,
        as_json: args.json,
        is_terminal: io::stdout().is_terminal(),
        left: count,
        output: Vec::new(),
        has_failures: false,
    };
    let stop = stop_flag(&[SIGINT, SIGTERM, SIGHUP])?;
    let clock = Clock::new();
    let mut active_ns = clock.now_ns();
    let (mut is_idle, mut acked) = (false, 0);
    while printer.left > 0 && !is_idle && !stop.load(Ordering::Relaxed) {
        let mut is_active = false;
        client.poll(POLL_TIMEOUT, |event| {
            is_active = true;
            match event {
                Event::Entry {
                    consumer,
                    message,
                    content,
                } => printer.add(consumer, message, content, clock.now_ns()),
                Event::ConsumerReattached(consumer) => printer.partitions[consumer.0].used = window,
                _ => {}
            }
        })?;
        let mut stdout = io::stdout().lock();
        let written = stdout
            .write_all(&printer.output)
            .and_then(|()| stdout.flush());
        printer.output.clear();
        // The reader has gone, so these messages stay unacked.
        if written
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::BrokenPipe)
        {
            break;
        }
        check_stdout(written)?;
        printer.ack_and_grant(&mut client);
        acked = count - printer.left;
        match is_active {
            true => active_ns = clock.now_ns(),
            false => {
                is_idle = args
                    .idle
                    .is_some_and(|idle| clock.now_ns() - active_ns >= nanos(idle))
            }
        }
    }
    if args.subscription.is_some() && (1..count).contains(&acked) && has_lost_reader(&io::stdout())
    {
        warn(&format!(
            "the pipe was closed early, so its reader may have missed messages that are acked ({acked} in all); \
             use --count to take only some"
        ));
    }
    for index in 0..printer.partitions.len() {
        client.close(ConsumerId(index))?;
    }
    match args.count {
        Some(count) if is_idle => Err(CliError::Failed(format!(
            "only {} of {count} messages came",
            count - printer.left
        ))),
        _ if printer.has_failures => Err(CliError::Reported),
        _ => Ok(()),
    }
}

/// Some shells and runtimes connect two processes by a socket, which buffers in the same way.
#[expect(
    clippy::disallowed_types,
    reason = "only a `File` can tell the type of a descriptor"
)]
fn prints_to_pipe() -> bool {
    let stdout = io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .map(std::fs::File::from);
    let kind = stdout.and_then(|it| it.metadata()).map(|it| it.file_type());
    kind.is_ok_and(|it| it.is_fifo() || it.is_socket())
}

fn subscribe(client: &mut Client, args: &Consume, window: u32) -> Result<Vec<Partition>, CliError> {
    let consumer = format!(
        "{}{}-{}",
        pelton_shard::broker::CONSUME_READER_PREFIX,
        Clock::new().wall_ms(),
        std::process::id()
    );
    let mut partitions = Vec::new();
    for name in client.partitions(args.topic.name())? {
        let id = client.subscribe(Subscription {
            topic: name.clone(),
            name: args
                .subscription
                .clone()
                .unwrap_or_else(|| consumer.clone()),
            kind: match args.r#type {
                SubscriptionType::Exclusive => SubType::Exclusive,
                SubscriptionType::Failover => SubType::Failover,
                SubscriptionType::Shared => SubType::Shared,
                SubscriptionType::KeyShared => SubType::KeyShared,
            },
            is_durable: args.subscription.is_some(),
            start: match args.from {
                Start::Earliest => InitialPosition::Earliest,
                Start::Latest => InitialPosition::Latest,
            },
            consumer: consumer.clone(),
        })?;
        client.grant(id, window);
        partitions.push(Partition {
            name,
            decoder: Decoder::default(),
            used: 0,
            acks: Vec::new(),
        });
    }
    Ok(partitions)
}

impl Printer {
    fn add(&mut self, consumer: ConsumerId, message: &Message<'_>, content: &[u8], now_ns: u64) {
        let partition = &mut self.partitions[consumer.0];
        let ledger = message.message_id.ledger_id;
        let entry = message.message_id.entry_id;
        let parsed = Entry::decode(content);
        let count = parsed.as_ref().map_or(1, |it| it.metadata.message_count());
        partition.used = partition.used.saturating_add(count);
        let mut report = |position: Position, why: &dyn std::fmt::Display| {
            warn(&format!(
                "left entry {position} of {} unacked: {why}",
                partition.name
            ));
            self.has_failures = true;
        };
        let position = Position { ledger, entry };
        let parsed = match parsed {
            Ok(parsed) => parsed,
            Err(error) => return report(position, &error),
        };
        let meta = EntryMeta {
            position,
            messages: count,
            publish_ms: parsed.metadata.publish_time,
            ..EntryMeta::default()
        };
        let stored = Stored {
            meta,
            annotations: &[],
            body: parsed.stored,
        };
        let decoded = partition.decoder.decode(stored, now_ns);
        while let Some((position, error)) = partition.decoder.next_failure() {
            report(position, &error);
        }
        let Some(decoded) = decoded.filter(|_| self.left > 0) else {
            return;
        };
        // A redelivered batch lists the messages that are still unacked.
        let mut unacked = Vec::from_iter(message.ack_set);
        if unacked.is_empty() {
            let bits = |word: u32| (count - word * 64).min(64);
            unacked.extend(
                (0..count.div_ceil(64)).map(|word| (u64::MAX >> (64 - bits(word))).cast_signed()),
            );
        }
        let mut rest = &decoded.body[..];
        let mut index = 0;
        while let Some((frame, after)) = Frame::split(rest).filter(|_| self.left > 0) {
            let bit = 1 << (index % 64);
            if let Some(word) = unacked.get_mut(index / 64).filter(|word| **word & bit != 0) {
                *word &= !bit;
                self.left -= 1;
                if self.as_json {
                    let id = match parsed.metadata.is_batch() {
                        true => format!("{position}:{index}"),
                        false => position.to_string(),
                    };
                    let mut printed = Printed::of(&frame);
                    (printed.id, printed.topic) = (&id, &partition.name);
                    printed.publish_time_ms = meta.publish_ms;
                    printed.redeliveries = message.redelivery_count();
                    (self.output).extend_from_slice(json_line(printed.to_json()).as_bytes());
                } else {
                    match self.is_terminal {
                        true => self
                            .output
                            .extend(printable(&String::from_utf8_lossy(frame.payload)).bytes()),
                        false => self.output.extend(frame.payload),
                    }
                    self.output.push(b'\n');
                }
            }
            rest = after;
            index += 1;
        }
        if unacked.iter().all(|&word| word == 0) {
            unacked.clear();
        }
        match decoded.chunks.is_empty() {
            true => partition.acks.push((position, unacked)),
            false => partition
                .acks
                .extend(decoded.chunks.iter().map(|&chunk| (chunk, Vec::new()))),
        }
    }

    /// Acks what was written, and grants the permits that were used.
    fn ack_and_grant(&mut self, client: &mut Client) {
        for (index, partition) in self.partitions.iter_mut().enumerate() {
            let ids = Vec::from_iter(partition.acks.iter().map(|(position, unacked)| MessageId {
                ack_set: Values::new(unacked),
                ..MessageId::new(position.ledger, position.entry)
            }));
            if !ids.is_empty() {
                client.ack(ConsumerId(index), &ids);
            }
            partition.acks.clear();
            if self.left > 0 && partition.used > 0 {
                client.grant(ConsumerId(index), std::mem::take(&mut partition.used));
            }
        }
    }
}
