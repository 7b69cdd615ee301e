//! `pelton log verify` and `dump`: read a data directory without changing it.

use std::{
    fmt::Write as _,
    io::{self, BufWriter, Write},
    ops::ControlFlow,
    path::Path,
};

use pelton::consumers::Messages;
use pelton::inspect::{self, BadEntry, DirReport, DumpedEntry, LeftoverLog, ShardLog, TopicLog};
use pelton::repair;
use pelton_load::render::style::{BOLD, BOLD_RED, GREEN, PLAIN, YELLOW};
use pelton_load::units;
use pelton_shard::{SERVER_FILE, broker::storage::Repair};
use pelton_wire::{Batch, Compression, Entry};

use crate::outcome::{CliError, check_stdout, print};

/// The most entry ranges shown per topic. A scattered backlog has thousands.
const RUNS_SHOWN: usize = 20;

/// Bytes shown of a key or payload.
const TEXT_SHOWN: usize = 160;

pub(crate) fn verify(dir: &Path) -> Result<(), CliError> {
    check_stopped(dir)?;
    let (found, server_fault) = (inspect::locate_damage(dir), repair::server_store_fault(dir));
    // A program may have started meanwhile.
    check_stopped(dir)?;
    let (report, damage) = found.map_err(|error| unreadable(dir, error))?;
    let server_fault = server_fault.map_err(|error| unreadable(dir, error))?;
    let is_sound = report.is_sound() && server_fault.is_none();
    print(&render(&report, &damage, server_fault, is_sound))?;
    match is_sound {
        true => Ok(()),
        false => Err(CliError::Reported),
    }
}

pub(crate) fn dump(dir: &Path, limit: Option<u64>) -> Result<(), CliError> {
    let mut remaining = limit.unwrap_or(u64::MAX);
    let mut out = BufWriter::new(io::stdout().lock());
    let mut written = Ok(());
    let mut each = |entry: DumpedEntry<'_>| {
        if remaining == 0 {
            return ControlFlow::Break(());
        }
        remaining -= 1;
        written = entry_lines(&mut out, &entry);
        match &written {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    };
    let report = inspect::dump(dir, &mut each).or_else(|error| {
        check_stopped(dir)?;
        Err(unreadable(dir, error))
    })?;
    check_stdout(written.and_then(|()| out.flush()))?;
    drop(out);
    let damaged = report
        .shards
        .iter()
        .find_map(|shard| shard.error.as_ref().map(|e| (shard, e)));
    if let Some((shard, error)) = damaged {
        check_stopped(dir)?;
        return Err(CliError::Failed(format!(
            "reading {} stopped: {error}; see pelton log verify {}",
            shard.dir.display(),
            dir.display()
        )));
    }
    let mut shards = report.shards.iter();
    if let Some((shard, damage)) = shards.find_map(|it| Some((it, it.leftovers.damage.as_ref()?))) {
        check_stopped(dir)?;
        return Err(CliError::Failed(format!(
            "entries of {} may be missing: {damage}; see pelton log verify {}",
            shard.dir.display(),
            dir.display()
        )));
    }
    Ok(())
}

/// The files of a running engine change while they are read, which can look like damage.
fn check_stopped(dir: &Path) -> Result<(), CliError> {
    match pelton_control::Client::new(dir).holder() {
        None => Ok(()),
        Some(holder) => Err(CliError::Failed(format!(
            "{} is in use by process {holder}, so its files are changing and get no verdict; stop it, or read a \
             copy from `pelton backup`, for which a program needs Builder::control(true)",
            dir.display()
        ))),
    }
}

fn unreadable(dir: &Path, error: impl std::fmt::Display) -> CliError {
    CliError::Failed(format!(
        "reading the data directory {} failed: {error}; nothing was changed",
        dir.display()
    ))
}

fn render(
    report: &DirReport,
    damage: &[BadEntry],
    server_fault: Option<&str>,
    is_sound: bool,
) -> String {
    let mut out = String::new();
    for shard in &report.shards {
        shard_lines(&mut out, shard, damage);
    }
    if report.metadata_missing {
        let _ = writeln!(
            out,
            "{BOLD_RED}MISSING{PLAIN}: meta.redb, which names the topics: the directory cannot be opened without it"
        );
    }
    if let Some(fault) = server_fault {
        let _ = writeln!(
            out,
            "{BOLD_RED}{}{PLAIN}: {SERVER_FILE}, which holds partition counts, policies, permissions and schemas: the server does not start",
            fault.to_uppercase()
        );
    }
    let _ = match is_sound {
        true => writeln!(
            out,
            "{GREEN}sound{PLAIN}: all confirmed data is present and readable"
        ),
        false => writeln!(
            out,
            "{BOLD_RED}NOT SOUND{PLAIN}: restore a backup, or see what `pelton log repair --dry-run` would keep"
        ),
    };
    out
}

fn shard_lines(out: &mut String, shard: &ShardLog, damage: &[BadEntry]) {
    let found = &shard.found;
    let _ = writeln!(
        out,
        "{BOLD}shard {}{PLAIN}  {}: {} of segments and packs in {}, {} in {}",
        shard.shard,
        shard.dir.display(),
        units::bytes(shard.bytes as f64),
        units::many(shard.files, "file"),
        units::entries(found.entries),
        units::many(found.ledgers, "ledger")
    );
    if let Some(error) = &shard.error {
        let _ = writeln!(out, "  {BOLD_RED}DAMAGED{PLAIN}: {error}");
        return;
    }
    let stop = match found.clean {
        true => "shut down cleanly",
        false => "not shut down cleanly",
    };
    let _ = writeln!(
        out,
        "  {stop}; {} segments with blocks, {} of them read block by block, {} spares, {}",
        found.segments,
        found.segments_scanned,
        found.spares,
        units::many(found.packs, "pack")
    );
    if let Some((segment, offset)) = found.torn {
        let _ = writeln!(
            out,
            "  {YELLOW}torn end{PLAIN} in {segment} at byte {offset}: a commit that was never \
             confirmed; the next open truncates it"
        );
    }
    // Every open also syncs segments and removes unused files, which says nothing about a commit.
    let zeroed = shard.repairs.iter();
    let zeroed = zeroed
        .filter(|it| matches!(it, Repair::Zero { .. }))
        .count();
    if zeroed > 0 {
        let _ = writeln!(
            out,
            "  the next open will zero {} left by an unfinished commit",
            units::many(zeroed as u64, "range")
        );
    }
    if let Some(reached) = found.reached {
        let _ = writeln!(
            out,
            "  {BOLD_RED}MISSING{PLAIN}: the log ends at block {} but had reached \
             block {reached}",
            found.end
        );
    }
    for segment in &found.lost_segments {
        let _ = writeln!(
            out,
            "  {BOLD_RED}MISSING{PLAIN}: {segment} held entries that are not acked"
        );
    }
    leftover_lines(out, &shard.leftovers);
    for topic in &shard.topics {
        let key = (shard.shard, topic.key);
        let from = damage.partition_point(|it| (it.shard, it.topic) < key);
        let to = damage.partition_point(|it| (it.shard, it.topic) <= key);
        topic_lines(out, topic, &damage[from..to]);
    }
}

fn leftover_lines(out: &mut String, leftovers: &LeftoverLog) {
    if leftovers.entries > 0 {
        let _ = writeln!(
            out,
            "  the next open will move {} from the tail file or the spools to the log",
            units::entries(leftovers.entries)
        );
    }
    if leftovers.discarded > 0 {
        let _ = writeln!(
            out,
            "  {YELLOW}torn end{PLAIN}: the next open will discard {} of the tail file or the spools, \
             because earlier ones were lost before they were synced",
            units::entries(leftovers.discarded)
        );
    }
    if let Some(damage) = &leftovers.damage {
        let _ = writeln!(out, "  {BOLD_RED}DAMAGED{PLAIN}: {damage}");
    }
}

/// Lists the first unreadable entries of a topic, and counts the others by file.
fn damage_lines(out: &mut String, damage: &[BadEntry]) {
    let (shown, rest) = damage.split_at(damage.len().min(RUNS_SHOWN));
    let place = |bad: &BadEntry| {
        let part = match bad.is_index_page {
            true => ", its index page",
            false => "",
        };
        format!("{} at byte {}{part}", bad.file, bad.offset)
    };
    for bad in shown {
        let _ = writeln!(
            out,
            "    {BOLD_RED}BAD{PLAIN}: ledger {} entry {} cannot be read: {}",
            bad.position.ledger,
            bad.position.entry,
            place(bad)
        );
    }
    for of_file in rest.chunk_by(|a, b| a.file == b.file) {
        let _ = writeln!(
            out,
            "    {BOLD_RED}BAD{PLAIN}: and {} more entries, the first in {}",
            of_file.len(),
            place(&of_file[0])
        );
    }
}

fn topic_lines(out: &mut String, topic: &TopicLog, damage: &[BadEntry]) {
    let name = topic.name.as_deref().map_or_else(
        || format!("(deleted, id {})", topic.key),
        |name| format!("{name:?}"),
    );
    let _ = writeln!(
        out,
        "  topic {name}: {} entries, {} messages, {} of payload and framing",
        units::count(topic.entries),
        units::count(topic.messages),
        units::bytes(topic.bytes as f64)
    );
    if topic.timed > 0 {
        let _ = writeln!(
            out,
            "    {} with a deliver-at time or a deadline",
            units::count(topic.timed)
        );
    }
    let mut previous = None;
    for run in topic.runs.iter().take(RUNS_SHOWN) {
        // A gap within a ledger holds entries that were acked out of order or are damaged.
        let gap = if previous == Some(run.first.ledger) {
            ", after a gap"
        } else {
            ""
        };
        previous = Some(run.first.ledger);
        let last = run.first.last_of(run.entries).entry;
        let _ = writeln!(
            out,
            "    ledger {}: entries {} to {last}{gap}",
            run.first.ledger, run.first.entry
        );
    }
    if topic.runs.len() > RUNS_SHOWN {
        let _ = writeln!(out, "    and {} more ranges", topic.runs.len() - RUNS_SHOWN);
    }
    damage_lines(out, damage);
    for cursor in &topic.cursors {
        let name = cursor.name.as_deref().map_or_else(
            || format!("(deleted, id {})", cursor.key),
            |name| format!("{name:?}"),
        );
        let acked = cursor.mark_delete.map_or_else(
            || "no mark-delete position".to_owned(),
            |at| format!("acked through ledger {} entry {}", at.ledger, at.entry),
        );
        let _ = writeln!(
            out,
            "    subscription {name}: {acked}, {} beyond, {} partly acked",
            cursor.acked_beyond, cursor.partly_acked
        );
    }
}

/// Writes one line for the entry and one for each of its messages.
fn entry_lines(out: &mut impl Write, entry: &DumpedEntry<'_>) -> io::Result<()> {
    let meta = entry.meta;
    write!(
        out,
        "shard {} topic {:?} ledger {} entry {} messages {} bytes {} producer {:016x} sequence {} \
         key_hash {} publish_ms {}",
        entry.shard,
        entry.topic,
        meta.position.ledger,
        meta.position.entry,
        meta.messages,
        meta.bytes,
        meta.producer,
        meta.sequence,
        meta.key_hash & 0xffff,
        meta.publish_ms
    )?;
    for (name, ms) in [
        ("deliver_at_ms", meta.deliver_at_ms),
        ("deadline_ms", meta.deadline_ms),
    ] {
        if ms != 0 {
            write!(out, " {name} {ms}")?;
        }
    }
    if !entry.properties.is_empty() {
        write!(out, " properties {}", preview(entry.properties))?;
    }
    writeln!(out)?;
    body_lines(out, entry.body)
}

fn body_lines(out: &mut impl Write, body: &[u8]) -> io::Result<()> {
    // The server always stores a checksum, which distinguishes its entries from the library's.
    if let Ok(entry) = Entry::decode(body)
        && entry.checksum.is_some()
    {
        return pulsar_entry_lines(out, &entry);
    }
    let mut messages = Messages::of(body);
    for message in messages.by_ref() {
        message_line(out, message.key, message.payload)?;
    }
    if !messages.intact() {
        writeln!(
            out,
            "  the rest of the body is not in a known message format"
        )?;
    }
    Ok(())
}

fn pulsar_entry_lines(out: &mut impl Write, entry: &Entry<'_>) -> io::Result<()> {
    let metadata = &entry.metadata;
    let payload = entry.payload;
    if metadata.encryption_keys.into_iter().next().is_some() {
        return writeln!(out, "  encrypted: {}", preview(payload));
    }
    if metadata.payload_compression() != Some(Compression::None) {
        return writeln!(out, "  compressed: {}", preview(payload));
    }
    if !metadata.is_batch() {
        return message_line(out, metadata.partition_key, payload);
    }
    for single in Batch::new(payload, metadata.message_count()) {
        match single {
            Ok(single) => message_line(out, single.metadata.partition_key, single.payload)?,
            Err(error) => writeln!(out, "  the rest of the batch cannot be read: {error}")?,
        }
    }
    Ok(())
}

fn message_line(out: &mut impl Write, key: Option<&[u8]>, payload: &[u8]) -> io::Result<()> {
    match key {
        Some(key) => writeln!(out, "  {} -> {}", preview(key), preview(payload)),
        None => writeln!(out, "  {}", preview(payload)),
    }
}

fn preview(bytes: &[u8]) -> String {
    let (start, rest) = bytes.split_at(bytes.len().min(TEXT_SHOWN));
    match rest.len() {
        0 => format!("\"{}\"", start.escape_ascii()),
        more => format!("\"{}\" and {more} bytes", start.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use pelton_wire::{MessageMetadata, SingleMessageMetadata, encode_entry_before, push_single};

    use super::*;

    fn check(metadata: &MessageMetadata<'_>, payload: &[u8], expected: &str) {
        let mut body = Vec::new();
        let mut out = Vec::new();
        encode_entry_before(metadata, payload, &mut body);
        body.extend_from_slice(payload);
        body_lines(&mut out, &body).unwrap();
        assert_eq!(String::from_utf8_lossy(&out), expected);
    }

    #[test]
    fn pulsar_entries_are_dumped_message_by_message() {
        let mut metadata = MessageMetadata {
            partition_key: Some(b"k"),
            ..MessageMetadata::default()
        };
        check(&metadata, b"one", "  \"k\" -> \"one\"\n");
        let mut batch = Vec::new();
        for payload in [b"a", b"b"] {
            push_single(&SingleMessageMetadata::default(), payload, &mut batch);
        }
        metadata.num_messages_in_batch = Some(2);
        check(&metadata, &batch, "  \"a\"\n  \"b\"\n");
        metadata.compression = Some(Compression::Lz4 as i32);
        check(&metadata, b"z", "  compressed: \"z\"\n");
    }

    #[test]
    fn long_and_binary_payloads_are_shown_in_one_short_line() {
        assert_eq!(preview(b"a\n\xff"), "\"a\\n\\xff\"");
        assert!(preview(&[b'x'; 1_000]).ends_with("x\" and 840 bytes"));
    }
}
