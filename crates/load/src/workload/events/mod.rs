//! Reads the input of the replay scenario: JSON Lines or CSV, optionally in gzip.
//!
//! The text is UTF-8 or UTF-16. These are refused as ambiguous: two delimiters that both fit, a
//! column name that occurs twice, numbers of unknown unit, dates such as `01/02/2024` without a
//! pattern, and times in mixed forms.

mod json_lines;
mod record;
mod table;
#[cfg(test)]
mod tests;
mod times;

use std::io::{self, Read};
use std::{collections::BTreeMap, fs, ops::Range, path::Path};

use flate2::read::MultiGzDecoder;
use pelton_text as text;

pub use record::InputFormat;
pub use record::TimeUnit;

use crate::error::LoadError;
use record::{FIX_LINE, InputError, Record};
use times::Times;

/// The whole file is kept in memory, so that reading it does not disturb the run.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// The maximum line length, derived from the engine's 5 MiB entry limit.
const LINE_BYTES_MAX: usize = 5 << 20;

const NUMBER_THE_COLUMN: &str = "add --header 0 --time-field 1 if each line starts with its time; \
    for a raw access log, use --delimiter '[' --header 0 --time-field 2 \
    --time-format '%d/%b/%Y:%T %z]'";

/// The lines of a file in the order of their times, with their keys.
#[derive(Debug)]
pub struct Events {
    text: String,
    lines: Vec<Event>,
    /// `None` stands for the lines without a key.
    keys: Vec<Option<String>>,
    notes: Vec<String>,
}

/// One line.
#[derive(Clone, Debug)]
struct Event {
    bytes: Range<usize>,
    key: u32,
    /// The time since the earliest line.
    offset_ns: u64,
}

impl Events {
    /// Reads a file in any encoding that [`text::decode`] accepts. Its content decides the format.
    ///
    /// # Errors
    /// If the file is unreadable, empty, too large or ambiguous, or a line is malformed or lacks a
    /// time. The message names the file and line.
    pub fn read(path: &Path, format: &InputFormat) -> Result<Events, LoadError> {
        let events = read_text(path).and_then(|text| Events::parse(text, format));
        events.map_err(|(why, remedy)| LoadError::Input {
            path: path.to_owned(),
            why,
            remedy,
        })
    }

    fn parse(text: String, format: &InputFormat) -> Result<Events, InputError> {
        let mut lines = Vec::new();
        let mut ids = BTreeMap::new();
        let mut times = Times::new(format);
        let mut keyless = 0;
        let mut add = |record: Record| {
            let number = record.line;
            if record.bytes.len() > LINE_BYTES_MAX {
                let bytes = record.bytes.len();
                let why =
                    format!("line {number} has {bytes} bytes, the maximum is {LINE_BYTES_MAX}");
                return Err((why, FIX_LINE));
            }
            times.add(number, record.time.as_deref())?;
            keyless += usize::from(record.key.is_none());
            let next_id = ids.len() as u32;
            lines.push(Event {
                bytes: record.bytes,
                key: *ids.entry(record.key).or_insert(next_id),
                offset_ns: 0,
            });
            Ok(())
        };
        let mut notes = Vec::new();
        let is_json = format.delimiter.is_none() && json_lines::is_likely(&text);
        if is_json && format.header.is_some() {
            notes.push("--header has no effect on JSON Lines".to_owned());
        }
        let read = if is_json {
            json_lines::read
        } else {
            table::read
        };
        let fields = read(&text, format, &mut notes, &mut add)?;
        if lines.is_empty() {
            let other_file = "set --input to a file with events";
            return Err(match () {
                () if !fields.is_empty() => (
                    format!("it has the header {fields:?}, but no rows below it"),
                    "add rows, or use --header 0 if that line is an event",
                ),
                () if text.is_empty() => ("it has no lines".into(), other_file),
                () => ("all its rows are empty".into(), other_file),
            });
        }
        let lacking = |field: &str| {
            format!("no line has a value in the field {field:?}, and the first has {fields:?}")
        };
        if let Some(field) = &format.key {
            if keyless == lines.len() {
                return Err((lacking(field), "set --key to one of those, or omit it"));
            }
            let note = || format!("lines without {field}, sent without a key: {keyless}");
            notes.extend((keyless > 0).then(note));
        }
        match times.offsets_ns(&mut notes)? {
            Some(offsets) => {
                for (line, ns) in lines.iter_mut().zip(offsets) {
                    line.offset_ns = ns;
                }
                // The sort is stable, so lines with equal times keep their order.
                lines.sort_by_key(|line| line.offset_ns);
            }
            None if format.time_format.is_some()
                && format.time_field.is_none()
                && !is_json
                && fields.is_empty() =>
            {
                let why = "it has no header that names the column of the times".into();
                return Err((why, NUMBER_THE_COLUMN));
            }
            None if format.time_field.is_some() || format.time_format.is_some() => {
                let why = lacking(format.time_field());
                return Err((why, "set --time-field to one of those"));
            }
            None => notes.extend(suggest_time_field(&fields)),
        }
        let mut keys = vec![None; ids.len()];
        ids.into_iter()
            .for_each(|(name, id)| keys[id as usize] = name);
        Ok(Events {
            text,
            lines,
            keys,
            notes,
        })
    }

    /// Returns the number of events, at least 1.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "never empty")]
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    /// Returns the number of distinct keys.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.keys.iter().flatten().count()
    }

    /// Returns the text of a key, which is empty for the lines without one.
    #[must_use]
    pub fn key_name(&self, key: u32) -> &str {
        self.keys[key as usize].as_deref().unwrap_or_default()
    }

    /// Returns the key id of a line.
    #[must_use]
    pub fn key(&self, line: usize) -> u32 {
        self.lines[line].key
    }

    /// Returns the key to send a line with, if it has one.
    pub(crate) fn message_key(&self, line: usize) -> Option<&[u8]> {
        Some(self.keys[self.key(line) as usize].as_ref()?.as_bytes())
    }

    /// Describes what was skipped, sorted or assumed.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns a line without its line ending.
    #[must_use]
    pub fn line(&self, line: usize) -> &[u8] {
        self.text[self.lines[line].bytes.clone()].as_bytes()
    }

    /// Returns the length of the longest line in bytes.
    #[must_use]
    pub fn longest(&self) -> usize {
        self.lines
            .iter()
            .map(|line| line.bytes.len())
            .max()
            .unwrap_or(0)
    }

    /// Returns the time from the first to the last line, or 0 without timestamps.
    #[must_use]
    pub fn span_ns(&self) -> u64 {
        self.lines.last().map_or(0, |line| line.offset_ns)
    }

    /// Returns each line's offset from the start at `speed` times the recorded pace.
    #[must_use]
    pub fn offsets_ns(&self, speed: f64) -> Vec<u64> {
        self.lines
            .iter()
            .map(|line| (line.offset_ns as f64 / speed) as u64)
            .collect()
    }
}

fn suggest_time_field(fields: &[String]) -> Option<String> {
    let is_likely = |field: &&String| {
        let field = field.to_lowercase();
        field == "ts" || field.ends_with("_at") || field.contains("time") || field.contains("date")
    };
    let likely = Vec::from_iter(fields.iter().filter(is_likely));
    (!likely.is_empty())
        .then(|| format!("to keep the recorded pace, set --time-field to one of {likely:?}"))
}

fn read_text(path: &Path) -> Result<String, InputError> {
    let unreadable = |error: io::Error| (error.to_string(), "set --input to a readable file");
    let too_large = || {
        (
            "it has more than 1 GiB of text".to_owned(),
            "replay a part of it",
        )
    };
    if fs::metadata(path).map_err(unreadable)?.len() > FILE_BYTES_MAX {
        return Err(too_large());
    }
    // A pipe has no length, so the read is limited too.
    let file = fs::OpenOptions::new()
        .read(true)
        .open(path)
        .map_err(unreadable)?;
    let mut bytes = read_limited(file, unreadable)?;
    if bytes.starts_with(b"\x1f\x8b") {
        let packed = std::mem::take(&mut bytes);
        // The trailer has the length modulo 4 GiB, unless the file is cut short.
        let stated = packed
            .last_chunk()
            .map_or(0, |length| u64::from(u32::from_le_bytes(*length)));
        // Deflate cannot expand by more than 1,032 times.
        if stated > FILE_BYTES_MAX && stated <= 1_032 * packed.len() as u64 {
            let why = "its gzip trailer states more than 1 GiB of text, or is missing".to_owned();
            return Err((why, "check it with gzip -t, or replay a part of it"));
        }
        let damaged = |error| {
            (
                format!("its gzip data is damaged: {error}"),
                "check it with gzip -t",
            )
        };
        bytes = read_limited(MultiGzDecoder::new(&packed[..]), damaged)?;
    }
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(too_large());
    }
    if bytes.starts_with(b"PK\x03\x04") {
        return Err((
            "it is a zip archive or a spreadsheet".into(),
            "unpack it, or save it as CSV",
        ));
    }
    text::decode(&bytes).map_err(|error| (error.to_string(), "save the file as UTF-8"))
}

/// Reads at most one byte more than the limit. `failed` describes an error of the input itself.
fn read_limited(
    input: impl Read,
    failed: impl FnOnce(io::Error) -> InputError,
) -> Result<Vec<u8>, InputError> {
    let mut bytes = Vec::new();
    match input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes) {
        Ok(_) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::OutOfMemory => Err((
            format!("memory ran out after {} bytes of it", bytes.len()),
            "allow the process more memory, or replay a part of it",
        )),
        Err(error) => Err(failed(error)),
    }
}
