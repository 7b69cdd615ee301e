//! Decodes the path of a request, whose names each client escapes in its own way.
//!
//! Pulsar's Java and Go admin clients are recognized by their `User-Agent`. From other clients, `+`
//! means a space only if a topic or subscription with the space exists and one with the `+` does
//! not.

use std::borrow::Cow;

use hyper::header::USER_AGENT;
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;

use super::response::{HttpError, Result};

/// How a client escapes names. The path cannot tell: `a%2Bb` is the subscription `a+b` from curl, and
/// `a b` from Java.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// Percent-encodes each name once.
    Standard,
    /// Form-encodes each name, and the one after `subscription` twice.
    Java,
    /// Percent-encodes each name, and encodes subscription names once before that.
    Go,
}

impl Dialect {
    pub(super) fn of(head: &Parts) -> Dialect {
        match head.headers.get(USER_AGENT).map(|it| it.as_bytes()) {
            Some(agent) if agent.starts_with(b"Pulsar-Java-") => Dialect::Java,
            // `pulsaradmin` sends its release version, which is never set.
            Some(b"None") => Dialect::Go,
            _ => Dialect::Standard,
        }
    }
}

/// Splits a path into decoded segments, ignoring leading and trailing slashes.
pub(super) fn segments(head: &Parts) -> Result<Vec<String>> {
    let dialect = Dialect::of(head);
    let is_java = dialect == Dialect::Java;
    let raw = Vec::from_iter(head.uri.path().trim_matches('/').split_terminator('/'));
    let decoded = raw.iter().map(|segment| decode(segment, is_java));
    let mut segments = decoded.collect::<Result<Vec<_>>>()?;
    match (dialect, raw.get(2..).unwrap_or_default()) {
        (
            Dialect::Java | Dialect::Go,
            [
                "persistent" | "non-persistent",
                _,
                _,
                _,
                "subscription",
                _,
                ..,
            ],
        ) => segments[7] = decode(&segments[7], is_java)?,
        (Dialect::Go, ["namespaces", _, _, "clearBacklog" | "unsubscribe", _]) => {
            segments[6] = decode(&segments[6], true)?;
        }
        _ => {}
    }
    Ok(segments)
}

fn decode(segment: &str, plus_is_space: bool) -> Result<String> {
    let spaced = match plus_is_space {
        true => Cow::Owned(segment.replace('+', " ")),
        false => Cow::Borrowed(segment),
    };
    let decoded = percent_decode_str(&spaced).decode_utf8();
    decoded
        .map(Cow::into_owned)
        .map_err(|_| HttpError::invalid(format!("path segment {segment:?} is not valid UTF-8")))
}
