//! Parses the JSON Lines input of the replay scenario.

use std::{collections::BTreeMap, ops::Range, path::Path};

use serde_json::{Map, Value};

use crate::error::LoadError;
use crate::text::{self, TextError};

/// Lines of a file, their keys and their arrival times.
#[derive(Debug)]
pub struct Events {
    text: String,
    lines: Vec<Event>,
    keys: Vec<String>,
    /// The field the keys came from.
    pub key_field: Option<String>,
    /// Whether the lines have a `time_ms`. Either all or none do.
    pub timed: bool,
    /// Number of blank lines skipped.
    pub blank: usize,
    /// Number of lines whose timestamp goes backwards. They are sent with the preceding line.
    pub out_of_order: usize,
}

/// A cause and a remedy.
type InputError = (String, &'static str);

const FIX_LINE: &str = "correct or remove that line";

/// The maximum line length, derived from the engine's 5 MiB entry limit.
const LINE_BYTES_MAX: usize = 5 << 20;

/// One line.
#[derive(Clone, Debug)]
struct Event {
    bytes: Range<usize>,
    key: u32,
    /// Non-decreasing offset from the first line.
    offset_ns: u64,
}

impl Events {
    /// Reads a file with one JSON object per line, in any encoding that [`text::read`] accepts.
    /// Blank lines are skipped.
    ///
    /// `key` names the field used as the message key. The optional field `time_ms` is the arrival
    /// time and must be on all lines or none.
    ///
    /// # Errors
    /// If the file is unreadable or empty, or a line is too long, is not a JSON object or lacks a
    /// required field. The message names the file and line.
    pub fn read(path: &Path, key: Option<&str>) -> Result<Events, LoadError> {
        let input_error = |(why, remedy)| LoadError::Input {
            path: path.to_owned(),
            why,
            remedy,
        };
        let text = text::read(path).map_err(|error| {
            let remedy = match error {
                TextError::Io(_) => "set --input to a readable file with one JSON object per line",
                TextError::Encoding { .. } => "save the file as UTF-8",
            };
            input_error((error.to_string(), remedy))
        })?;
        Events::parse(text, key).map_err(input_error)
    }

    fn parse(text: String, key: Option<&str>) -> Result<Events, InputError> {
        let mut lines = Vec::new();
        let mut ids: BTreeMap<String, u32> = BTreeMap::new();
        let mut keys = Vec::new();
        let mut times = Times::default();
        let (mut start, mut blank) = (0, 0);
        for (number, line) in (1..).zip(text.split_inclusive('\n')) {
            let content = line.strip_suffix('\n').unwrap_or(line);
            let bytes = start..start + content.len();
            start += line.len();
            if content.trim().is_empty() {
                blank += 1;
                continue;
            }
            let object = object(number, content)?;
            times.line(number, &object)?;
            let name = key.map_or(Ok(String::new()), |field| {
                let value = object.get(field);
                value.map(name_of).ok_or_else(|| {
                    let why = format!("line {number} has no field {field:?}");
                    (why, "set --key to a field that every line has, or omit it")
                })
            })?;
            let id = *ids.entry(name.clone()).or_insert_with(|| {
                keys.push(name);
                u32::try_from(keys.len() - 1).expect("fewer keys than lines of a file in memory")
            });
            lines.push(Event {
                bytes,
                key: id,
                offset_ns: 0,
            });
        }
        if lines.is_empty() {
            return Err((
                "it has no lines".into(),
                "set --input to a file with one JSON object per line",
            ));
        }
        let timed = times.complete()?;
        let out_of_order = timed.map_or(0, |times| set_offsets(&mut lines, times));
        let timed = timed.is_some();
        Ok(Events {
            text,
            lines,
            keys,
            key_field: key.map(str::to_owned),
            timed,
            blank,
            out_of_order,
        })
    }

    /// Returns the number of events, at least 1.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "never empty")]
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    /// Returns the number of distinct keys, at least 1.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the text of a key.
    #[must_use]
    pub fn key_name(&self, key: u32) -> &str {
        &self.keys[key as usize]
    }

    /// Returns the key id of a line.
    #[must_use]
    pub fn key(&self, line: usize) -> u32 {
        self.lines[line].key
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

fn object(number: usize, line: &str) -> Result<Map<String, Value>, InputError> {
    if line.len() > LINE_BYTES_MAX {
        let why = format!(
            "line {number} has {} bytes, the maximum is {LINE_BYTES_MAX}",
            line.len()
        );
        return Err((why, FIX_LINE));
    }
    serde_json::from_str(line).map_err(|error| {
        // Drop the parser's line number, which is always 1.
        let text = error.to_string();
        let what = text.split(" at line ").next().unwrap_or(&text);
        let column = error.column();
        let why = format!("line {number} is not a JSON object: {what} at column {column}");
        (why, FIX_LINE)
    })
}

fn name_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// The `time_ms` of the lines so far.
#[derive(Default)]
struct Times {
    times_ms: Vec<u64>,
    /// The first line without one.
    missing: Option<usize>,
}

impl Times {
    fn line(&mut self, number: usize, object: &Map<String, Value>) -> Result<(), InputError> {
        match object.get("time_ms").map(Value::as_u64) {
            Some(Some(time_ms)) => self.times_ms.push(time_ms),
            Some(None) => {
                let why = format!("time_ms of line {number} is not a whole number of milliseconds");
                return Err((why, FIX_LINE));
            }
            None => self.missing = self.missing.or(Some(number)),
        }
        Ok(())
    }

    /// Returns the timestamps of all lines, or `None` if no line has one.
    fn complete(&self) -> Result<Option<&[u64]>, InputError> {
        match (&self.times_ms[..], self.missing) {
            ([], _) => Ok(None),
            (times, None) => Ok(Some(times)),
            (_, Some(number)) => Err((
                format!("line {number} has no time_ms, but other lines do"),
                "give every line a time_ms, or none",
            )),
        }
    }
}

/// Sets the offsets, clamping timestamps that go backwards to preserve file order. Returns the
/// number clamped.
fn set_offsets(lines: &mut [Event], times_ms: &[u64]) -> usize {
    let first = times_ms[0];
    let (mut latest, mut out_of_order) = (first, 0);
    for (line, &time_ms) in lines.iter_mut().zip(times_ms) {
        out_of_order += usize::from(time_ms < latest);
        latest = latest.max(time_ms);
        line.offset_ns = (latest - first).saturating_mul(1_000_000);
    }
    out_of_order
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn parse(text: &str, key: Option<&str>) -> Result<Events, String> {
        Events::parse(text::decode_lossy(text.as_bytes()), key).map_err(|(why, _)| why)
    }

    #[test]
    fn lines_keep_their_bytes_keys_and_times() {
        let text = "{\"time_ms\":1000,\"k\":\"a\"}\r\n \n{\"time_ms\":3000,\"k\":2}\n{\"time_ms\":2000,\"k\":\"\"} ";
        let events = parse(text, Some("k")).unwrap();
        assert_eq!(
            (events.len(), events.key_count(), events.timed),
            (3, 3, true)
        );
        assert_eq!(events.line(0), b"{\"time_ms\":1000,\"k\":\"a\"}");
        assert_eq!(
            events.line(2),
            b"{\"time_ms\":2000,\"k\":\"\"} ",
            "whitespace is preserved"
        );
        let names: Vec<_> = (0..3).map(|i| events.key_name(events.key(i))).collect();
        assert_eq!(names, ["a", "2", ""]);
        // The third timestamp goes backwards and is clamped to the second.
        assert_eq!(events.offsets_ns(1.0), [0, 2_000_000_000, 2_000_000_000]);
        assert_eq!(events.offsets_ns(20_000.0), [0, 100_000, 100_000]);
        assert_eq!(
            (events.longest(), events.blank, events.out_of_order),
            (24, 1, 1)
        );
    }

    #[test]
    fn a_file_without_times_is_untimed() {
        let events = parse("{\"a\":1}\n{}\n", None).unwrap();
        assert!(!events.timed);
        assert_eq!((events.key_count(), events.span_ns()), (1, 0));
    }

    #[test]
    fn invalid_input_is_reported_with_its_line() {
        assert!(parse("", None).unwrap_err().contains("no lines"));
        let error = parse("{}\nnot json\n", None).unwrap_err();
        assert!(error.starts_with("line 2 is not a JSON object"), "{error}");
        assert!(parse("[1]\n", None).unwrap_err().starts_with("line 1"));
        assert!(
            parse("{\"a\":1}\n", Some("origin"))
                .unwrap_err()
                .contains("\"origin\"")
        );
        let refused = |text: &str, key| parse(text, key).unwrap_err();
        let error = refused("{\"k\":1}\n\n{\"l\":1}\n", Some("k"));
        assert_eq!(error, "line 3 has no field \"k\"");
        let error = refused("{\"time_ms\":1}\r\n{}", None);
        assert!(error.starts_with("line 2 has no time_ms"), "{error}");
        for bad in ["-1", "1.5", "\"1\"", "null"] {
            let error = refused(&format!("{{\"time_ms\":{bad}}}"), None);
            assert!(error.starts_with("time_ms of line 1 is not"), "{error}");
        }
        let error = refused("{}\n{\"cut\":", None);
        assert!(
            error.ends_with("EOF while parsing a value at column 7"),
            "{error}"
        );
        let huge = format!("{{}}\n{{\"a\":\"{}\"}}", "x".repeat(LINE_BYTES_MAX));
        assert!(refused(&huge, None).starts_with("line 2 has 52428"));
        let path = std::env::temp_dir().join(format!("pelton-replay-{}", std::process::id()));
        fs::write(&path, b"{}\n{}\n\xff\n").unwrap();
        let error = Events::read(&path, None).unwrap_err().to_string();
        assert!(error.contains("line 3 is not UTF-8"), "{error}");
        fs::remove_file(&path).unwrap();
        let missing = Events::read(Path::new("/nonexistent/file"), None)
            .unwrap_err()
            .to_string();
        assert!(
            missing.contains("/nonexistent/file") && !missing.contains('\n'),
            "{missing}"
        );
    }
}
