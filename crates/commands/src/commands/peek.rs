//! `pelton peek`: shows waiting messages and dead letters, and consumes nothing.

use std::fmt::Write as _;

use jiff::Timestamp;
use pelton_control::protocol::{Request, check_one_partition};
use pelton_control::report::letters::Task;
use pelton_control::report::peek::{Backlog, Content, Message, Query};
use pelton_load::text::printable;
use pelton_load::units;
use serde_json::json;

use super::source::Source;
use crate::args::manage::Peek;
use crate::outcome::{CliError, json_line, print};

/// The bytes shown of a key or a payload. JSON has all of them.
const SHOWN_BYTES: usize = 400;

pub(crate) fn run(args: &Peek) -> Result<(), CliError> {
    let source = Source::new(&args.common.source)?;
    let query = Query {
        count: args.count,
        key: args.key.clone().map(String::into_bytes),
        id: args.id,
        from: args.from,
    };
    let requests = match &args.subscription {
        Some(name) if args.dead_letters => vec![Request::DeadLetters {
            topic: args.topic.clone(),
            subscription: name.clone(),
            task: Task::Peek(query),
        }],
        only => {
            let members = source.members(&args.topic)?;
            if args.from.is_some() {
                check_one_partition(&args.topic, &members, "--from").map_err(CliError::Usage)?;
            }
            Vec::from_iter(members.into_iter().map(|topic| Request::Peek {
                topic,
                subscription: only.clone(),
                query: query.clone(),
            }))
        }
    };
    let mut all = Vec::new();
    for request in &requests {
        all.extend(source.get::<Vec<Backlog>>(request)?);
    }
    if args.common.json {
        return print(&json_line(json!(all)));
    }
    if args.dead_letters && all.iter().all(|it| it.messages.is_empty()) {
        return print("no dead letters\n");
    }
    if all.is_empty() {
        return print("nothing waits: the topic has no subscription\n");
    }
    if let Some(id) = args
        .id
        .filter(|_| all.iter().all(|it| it.messages.is_empty()))
    {
        return print(&format!("no unacked message has the id {id}\n"));
    }
    let lines = all.iter().flat_map(backlog_lines);
    print(&String::from_iter(
        lines.map(|it| format!("{}\n", printable(&it))),
    ))
}

fn backlog_lines(backlog: &Backlog) -> impl Iterator<Item = String> {
    let title = format!(
        "{}  {}  {} of {}",
        backlog.topic,
        backlog.subscription,
        units::count(backlog.messages.len() as u64),
        units::many(backlog.backlog_messages, "unacked message")
    );
    let cut = "  the report of this topic has reached its limit of 8 MiB";
    [title]
        .into_iter()
        .chain(backlog.messages.iter().flat_map(message_lines))
        .chain(backlog.is_cut.then(|| cut.to_owned()))
        .chain((backlog.next.iter()).map(|it| format!("  for the next page, add --from {it}")))
}

fn message_lines(message: &Message) -> Vec<String> {
    let attempts = |count: u32| units::many(count.into(), "failed attempt");
    let mut title = format!("  {}", message.id);
    if let Some(index) = message.batch_index {
        let _ = write!(title, " [{index}]");
    }
    let stored = Timestamp::from_millisecond(message.publish_unix_ms.cast_signed());
    let _ = write!(
        title,
        "  {:.0}  {}",
        stored.unwrap_or_default(),
        message.state
    );
    if let Some(consumer) = &message.consumer {
        let _ = write!(title, " to {consumer}");
    }
    if message.attempts > 0 {
        let _ = write!(title, ", after {}", attempts(message.attempts));
    }
    let origin = message.dead_letter.as_ref();
    let time = |ms: u64| {
        let time = i64::try_from(ms)
            .ok()
            .and_then(|it| Timestamp::from_millisecond(it).ok());
        format!("{:.3}", time.unwrap_or(Timestamp::MAX))
    };
    let fields = [
        ("started", message.started_unix_ms.map(time)),
        ("due", message.due_unix_ms.map(time)),
        ("error", message.error.clone()),
        (
            "source",
            origin.map(|it| format!("{}  {}", it.topic, it.subscription)),
        ),
        (
            "cause",
            origin.map(|it| format!("{}, after {}", it.reason, attempts(it.attempts))),
        ),
        ("error", origin.and_then(|it| it.error.clone())),
        ("key", message.key.as_ref().map(preview)),
        ("payload", message.payload.as_ref().map(preview)),
        ("unreadable", message.unreadable.clone()),
    ];
    let fields = fields
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)));
    let properties =
        (message.properties.iter()).map(|(name, value)| ("property", format!("{name}={value}")));
    let lines = fields
        .chain(properties)
        .map(|(name, value)| format!("    {name:8} {value}"));
    [title].into_iter().chain(lines).collect()
}

fn preview(content: &Content) -> String {
    let bytes = content.to_bytes();
    let (start, end) = match content {
        Content::Text(text) => {
            let end = text.floor_char_boundary(SHOWN_BYTES);
            (text[..end].to_owned(), end)
        }
        Content::Binary { .. } => {
            let end = bytes.len().min(SHOWN_BYTES);
            (bytes[..end].escape_ascii().to_string(), end)
        }
    };
    match bytes.len() - end {
        0 => start,
        more => format!("{start}... and {}", units::many(more as u64, "more byte")),
    }
}
