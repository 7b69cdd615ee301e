//! A client of Redis Streams.

use std::io::Write as _;

use anyhow::{Result, bail, ensure};

use super::client::{BYTES, Client, Producer};
use super::socket::{Socket, line};
use crate::workload::Checker;

pub struct Redis(Socket);

impl Redis {
    pub fn connect(port: u16) -> Result<Redis> {
        let mut redis = Redis(Socket::connect(port)?);
        redis.call(&[b"PING"])?;
        Ok(redis)
    }

    fn command(&mut self, words: &[&[u8]]) {
        let out = &mut self.0.out;
        let _ = write!(out, "*{}\r\n", words.len());
        for word in words {
            let _ = write!(out, "${}\r\n", word.len());
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Runs a command and returns the bulk strings of its reply.
    fn call(&mut self, words: &[&[u8]]) -> Result<Vec<Vec<u8>>> {
        self.command(words);
        let (mut missing, mut strings) = (1, Vec::new());
        while missing > 0 {
            self.0.exchange(|input, _| {
                let Some((value, bytes)) = value(input)? else {
                    return Ok(None);
                };
                missing -= 1;
                match value {
                    Value::Array(elements) => missing += elements,
                    Value::Bulk(string) => strings.push(string.to_vec()),
                    Value::Other => {}
                }
                Ok(Some(bytes))
            })?;
        }
        Ok(strings)
    }
}

impl Producer for Redis {
    fn push(&mut self, _: u64, message: &[u8]) {
        self.command(&[b"XADD", b"peers", b"*", b"m", message]);
    }

    fn receipts(&mut self) -> Result<u64> {
        let mut receipts = 0;
        self.0.exchange(|input, _| match value(input)? {
            Some((Value::Bulk(_), bytes)) => {
                receipts += 1;
                Ok(Some(bytes))
            }
            Some(_) => bail!("XADD did not return an id"),
            None => Ok(None),
        })?;
        Ok(receipts)
    }
}

impl Client for Redis {
    fn read(&mut self, count: u64, checker: &mut Checker<BYTES>) -> Result<()> {
        let text = count.to_string();
        let strings = self.call(&[b"XRANGE", b"peers", b"-", b"+", b"COUNT", text.as_bytes()])?;
        // Each entry is an id, a field name and the message.
        let (entries, _) = strings.as_chunks();
        ensure!(
            entries.len() as u64 == count,
            "{} of {count} messages are stored",
            entries.len()
        );
        entries
            .iter()
            .for_each(|[_, _, message]| checker.check(message));
        let [last, ..] = &entries[entries.len() - 1];
        self.call(&[b"XTRIM", b"peers", b"MINID", last])?;
        self.call(&[b"XDEL", b"peers", last]).map(drop)
    }
}

/// A RESP value. The elements of an array follow it as further values.
enum Value<'a> {
    Array(u64),
    Bulk(&'a [u8]),
    Other,
}

/// Returns the first value and its length, or `None` if it is incomplete.
fn value(input: &[u8]) -> Result<Option<(Value<'_>, usize)>> {
    let Some(line) = line(input)? else {
        return Ok(None);
    };
    let head = line.len() + 2;
    Ok(match line.split_at_checked(1) {
        Some(("*", elements)) => Some((Value::Array(elements.parse()?), head)),
        Some(("$", bytes)) => {
            let end = head + bytes.parse::<usize>()?;
            (input.len() >= end + 2).then(|| (Value::Bulk(&input[head..end]), end + 2))
        }
        Some(("+" | ":", _)) => Some((Value::Other, head)),
        _ => bail!("Redis replied {line}"),
    })
}
