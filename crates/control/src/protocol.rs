//! The bytes on a control socket. A connection carries one request and one response.
//!
//! ```text
//! request:   pelton VERSION JSON LF
//! response:  ok LENGTH LF JSON
//!            error LENGTH LF TEXT
//! ```
//!
//! Only this framing is the same in every version, so that the engine can refuse another version by name.

use std::io::{self, BufRead, Read as _};

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{InitialPosition, KeyChange, Pause};
use serde::{Deserialize, Serialize};

use crate::report::letters::Task;
use crate::report::peek::Query;

/// The longest request, which has room for more than 20,000 message ids.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;

const GREETING: &str = "pelton ";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The longest first line of a response.
const HEAD_BYTES_MAX: u64 = 32;

/// The most characters of a refusal, which may quote the request.
const REFUSAL_CHARS_MAX: usize = 200;

/// JSON, or the reason for a failure.
pub type Response = Result<String, String>;

/// All that a client can ask for. Nothing here drops a message, other than a dead letter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are the arguments of the commands")]
pub enum Request {
    /// The [overview](crate::report::overview).
    Overview { search: String, limit: usize },
    /// The [reasons](crate::report::explain) for which subscriptions wait.
    Explain {
        topic: Option<String>,
        subscription: Option<String>,
    },
    /// The names of a namespace's topics, with a partitioned one in place of its partitions.
    Topics { namespace: String },
    /// The names of a topic's partitions, or else its own.
    Members { topic: String },
    /// The [statistics](crate::report::stats) of a topic.
    Stats { topic: String },
    /// The [oldest messages](crate::report::peek) of an unpartitioned topic.
    Peek {
        topic: String,
        subscription: Option<String>,
        query: Query,
    },
    /// Pauses or resumes a subscription on all partitions.
    Pause {
        topic: String,
        subscription: String,
        pause: Pause,
    },
    /// Changes the override of a key on all partitions.
    SetKey {
        topic: String,
        subscription: String,
        key: String,
        change: KeyChange,
    },
    /// [Ends the backoff](crate::retry) of the jobs of an unpartitioned topic: all, or those with a `key` or an `id`.
    RetryNow {
        topic: String,
        subscription: String,
        key: Option<String>,
        id: Option<Position>,
    },
    /// The contents of the flight recorder, with the slow messages of all subscriptions or of some.
    Trace {
        topic: Option<String>,
        subscription: Option<String>,
    },
    /// Writes a backup to an absolute path.
    Backup { path: String },
    /// Lists, returns or discards the dead letters of a subscription.
    DeadLetters {
        topic: String,
        subscription: String,
        task: Task,
    },
    /// Rewinds a subscription on all partitions.
    Rewind {
        topic: String,
        subscription: String,
        to: Past,
    },
}

/// Checks that a position, which the user has given as `what`, is meant for only one of a topic's `members`.
///
/// # Errors
/// Fails if the topic has several partitions.
pub fn check_one_partition(topic: &str, members: &[String], what: &str) -> Result<(), String> {
    match members {
        [first, _, ..] => Err(format!(
            "{topic} has partitions, and {what} belongs to one; name it, such as {first}"
        )),
        _ => Ok(()),
    }
}

/// The target of a [`Request::Rewind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Past {
    /// The oldest entry.
    Earliest,
    /// A time in Unix milliseconds.
    Since(u64),
    /// An entry.
    At(Position),
}

impl From<Past> for InitialPosition {
    fn from(to: Past) -> InitialPosition {
        match to {
            Past::Earliest => InitialPosition::Earliest,
            Past::Since(unix_ms) => InitialPosition::Since(unix_ms),
            Past::At(position) => InitialPosition::At(position),
        }
    }
}

impl Request {
    /// Returns what `pelton top` asks for at each update.
    #[must_use]
    pub fn top(search: &str) -> Request {
        Request::Overview {
            search: search.to_owned(),
            limit: 500,
        }
    }

    /// Returns the bytes to send.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("it has no map");
        format!("{GREETING}{VERSION} {json}\n").into_bytes()
    }

    /// Returns whether its duration depends on the data, so that it has no time limit.
    pub(crate) fn is_untimed(&self) -> bool {
        matches!(
            self,
            Request::Backup { .. } | Request::DeadLetters { .. } | Request::RetryNow { .. }
        )
    }
}

/// Collects the bytes of a request. Its result does not depend on how they are split.
#[derive(Debug, Default)]
pub struct RequestParser {
    line: Vec<u8>,
}

impl RequestParser {
    /// Adds bytes. Returns the request, or why it is refused, as soon as that is known.
    pub fn push(&mut self, bytes: &[u8]) -> Option<Result<Request, String>> {
        let end = bytes.iter().position(|&byte| byte == b'\n');
        self.line
            .extend_from_slice(&bytes[..end.map_or(bytes.len(), |at| at + 1)]);
        if self.line.iter().zip(GREETING.bytes()).any(|(&a, b)| a != b) {
            return Some(Err("this is the control socket of a Pelton engine; use the `pelton` command with --dir".to_owned()));
        }
        if self.line.len() > REQUEST_BYTES_MAX {
            return Some(Err(format!(
                "the request is larger than the limit of {REQUEST_BYTES_MAX} bytes"
            )));
        }
        let shorten = |why: String| why.chars().take(REFUSAL_CHARS_MAX).collect();
        end.map(|_| parse(&self.line[GREETING.len()..]).map_err(shorten))
    }
}

fn parse(line: &[u8]) -> Result<Request, String> {
    let line = str::from_utf8(line).map_err(|_| "the request is malformed: it is not UTF-8")?;
    match line.split_once(' ') {
        Some((VERSION, json)) => {
            serde_json::from_str(json).map_err(|error| format!("the request is malformed: {error}"))
        }
        Some((other, _)) => Err(format!(
            "the program has Pelton {VERSION}, and this command is version {other}; use the command of version {VERSION}"
        )),
        None => Err("the request is malformed: expected a version and JSON".to_owned()),
    }
}

/// Returns the bytes of a response.
#[must_use]
pub fn encode_response(response: &Response) -> Vec<u8> {
    let (status, body) = match response {
        Ok(json) => ("ok", json),
        Err(why) => ("error", why),
    };
    format!("{status} {}\n{body}", body.len()).into_bytes()
}

/// Reads a response.
///
/// # Errors
/// `UnexpectedEof` if it is incomplete, and `InvalidData` if it is none.
pub fn read_response(mut from: impl BufRead) -> io::Result<Response> {
    let (mut head, mut body) = (String::new(), Vec::new());
    if from.by_ref().take(HEAD_BYTES_MAX).read_line(&mut head)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let fields = head.strip_suffix('\n').and_then(|it| it.split_once(' '));
    let Some((status @ ("ok" | "error"), Ok(length))) = fields.map(|it| (it.0, it.1.parse()))
    else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    if (from.take(length).read_to_end(&mut body)? as u64) < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let body = String::from_utf8(body).map_err(|_| io::ErrorKind::InvalidData)?;
    Ok(if status == "ok" { Ok(body) } else { Err(body) })
}
