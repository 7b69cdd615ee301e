//! Reads the messages that `pelton produce` sends.

use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, Read as _};
use std::os::unix::ffi::OsStrExt as _;

use encoding_rs_io::DecodeReaderBytesBuilder;

use super::record::Record;
use crate::args::messages::Produce;

/// A line of JSON can be this many times longer than its payload.
const JSON_EXPANSION: usize = 6;

/// How much of standard input is read at once.
const READ_BYTES: usize = 64 << 10;

/// The most lines of a burst. A read can hold tens of thousands of short ones, and each becomes a record.
const BURST_LINES: usize = 1_024;

/// Messages that were read together. An error names the line or file.
pub(super) type Burst = Vec<Result<Record, String>>;

/// The messages in order. None is kept back to wait for later input.
pub(super) type Records = Box<dyn Iterator<Item = Burst> + Send>;

/// Reads no more than needed to tell that a message exceeds `bytes_max`.
pub(super) fn records(args: &Produce, bytes_max: usize) -> Records {
    let defaults = Record {
        key: args.key.clone().map(Into::into),
        properties: args.property.iter().cloned().collect(),
        ..Record::default()
    };
    if defaults.properties.len() < args.property.len() {
        crate::outcome::warn("a property is given twice, so only its last value is sent");
    }
    let too_large = format!("it is larger than the server's limit of {bytes_max} bytes");
    let from_json = args.from_json;
    let record = move |bytes: Vec<u8>| {
        let record = match from_json {
            true if bytes.len() > JSON_EXPANSION * bytes_max => return Err(too_large.clone()),
            true => Record::from_json(&bytes, &defaults)?,
            false => Record {
                payload: bytes,
                ..defaults.clone()
            },
        };
        Some(record)
            .filter(|it| it.payload.len() <= bytes_max)
            .ok_or_else(|| too_large.clone())
    };
    if let Some(path) = &args.file {
        let mut bytes = Vec::new();
        let read = OpenOptions::new()
            .read(true)
            .open(path)
            .and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
        let record = read
            .map_err(|error| error.to_string())
            .and_then(|_| record(bytes));
        return Box::new(
            [vec![record.map_err(|why| {
                format!("cannot send {}: {why}", path.display())
            })]]
            .into_iter(),
        );
    }
    if !args.messages.is_empty() {
        let messages = args.messages.clone().into_iter().zip(1..);
        let records = messages.map(|(text, number)| {
            record(text.as_bytes().into())
                .map_err(|why| format!("cannot send message {number}: {why}"))
        });
        return Box::new([records.collect()].into_iter());
    }
    let line_max = bytes_max * if from_json { JSON_EXPANSION } else { 1 };
    // Opened on the first use, because that waits for input.
    let lines = std::iter::once_with(move || Lines::new(io::stdin(), line_max));
    let mut numbers = 1_u64..;
    Box::new(lines.flatten().map(move |lines| {
        let lines = lines.into_iter().zip(&mut numbers).filter(|(line, _)| {
            !(from_json && line.as_ref().is_ok_and(|it| it.trim_ascii().is_empty()))
        });
        Vec::from_iter(lines.map(|(line, number)| {
            let record = line.map_err(|error| error.to_string()).and_then(&record);
            record.map_err(|why| format!("cannot send line {number}: {why}"))
        }))
    }))
}

/// Lines that end with LF, CRLF or CR. A byte order mark selects UTF-8 or UTF-16; without one, the
/// bytes are unchanged.
struct Lines {
    input: BufReader<Box<dyn io::Read + Send>>,
    bytes_max: usize,
    is_after_cr: bool,
}

impl Lines {
    fn new(input: impl io::Read + Send + 'static, bytes_max: usize) -> Lines {
        let mut input = BufReader::new(input);
        // The decoder waits for three bytes, which would hold back a short first line.
        let may_have_mark = matches!(input.fill_buf(), Ok([0xef | 0xfe | 0xff, ..]));
        let mut decoder = DecodeReaderBytesBuilder::new();
        let decoder = decoder.utf8_passthru(true).strip_bom(true);
        let input: Box<dyn io::Read + Send> = match may_have_mark {
            true => Box::new(decoder.build(input)),
            false => Box::new(input),
        };
        Lines {
            input: BufReader::with_capacity(READ_BYTES, input),
            bytes_max,
            is_after_cr: false,
        }
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        while line.len() <= self.bytes_max {
            let buffer = self.input.fill_buf()?;
            if buffer.is_empty() {
                return Ok((!line.is_empty()).then_some(line));
            }
            let start = usize::from(std::mem::take(&mut self.is_after_cr) && buffer[0] == b'\n');
            let end = line_end(&buffer[start..]).map(|it| start + it);
            line.extend_from_slice(&buffer[start..end.unwrap_or(buffer.len())]);
            self.is_after_cr = end.is_some_and(|end| buffer[end] == b'\r');
            let used = end.map_or(buffer.len(), |end| end + 1);
            self.input.consume(used);
            if end.is_some() {
                break;
            }
        }
        Ok(Some(line))
    }

    /// Returns whether the next line is complete without a read.
    fn has_line(&self) -> bool {
        let rest = self.input.buffer();
        let after_lf = rest.strip_prefix(b"\n").filter(|_| self.is_after_cr);
        line_end(after_lf.unwrap_or(rest)).is_some()
    }
}

fn line_end(bytes: &[u8]) -> Option<usize> {
    memchr::memchr2(b'\r', b'\n', bytes)
}

/// Each item has one line, and those that have arrived with it.
impl Iterator for Lines {
    type Item = Vec<io::Result<Vec<u8>>>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut lines = vec![self.read().transpose()?];
        while lines.len() < BURST_LINES && self.has_line() {
            lines.extend(self.read().transpose());
        }
        Some(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_the_same_in_every_encoding_and_with_every_ending() {
        let utf16 = "\u{feff}é\r\n\r\nb\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes);
        for bytes in [
            Vec::from("é\n\nb"),
            "\u{feff}é\r\n\r\nb\r\n".into(),
            "é\r\rb\r".into(),
            utf16.collect(),
        ] {
            let lines = Lines::new(io::Cursor::new(bytes), 100)
                .flatten()
                .map(Result::unwrap);
            assert_eq!(Vec::from_iter(lines), ["é", "", "b"].map(Vec::from));
        }
    }

    #[test]
    fn lines_that_have_arrived_come_together_and_wait_for_no_more() {
        for (input, expected) in [
            ("a\n", &["a"][..]),
            ("a\r\n", &["a"]),
            ("a\nb\r\nc", &["a", "b"]),
        ] {
            let (reader, mut writer) = io::pipe().unwrap();
            io::Write::write_all(&mut writer, input.as_bytes()).unwrap();
            let lines = Lines::new(reader, 100).next().unwrap().into_iter();
            assert!(
                lines
                    .map(Result::unwrap)
                    .eq(expected.iter().map(|it| it.as_bytes()))
            );
        }
    }

    #[test]
    fn an_endless_line_is_cut_off() {
        let line = Lines::new(io::repeat(0xff), 100)
            .next()
            .unwrap()
            .remove(0)
            .unwrap();
        assert!(line.len() > 100 && line.iter().all(|&byte| byte == 0xff));
    }
}
