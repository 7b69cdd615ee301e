//! The query parameters and the body of a request.

use std::borrow::Cow;

use hyper::Uri;
use hyper::body::Bytes;
use hyper::header::ACCEPT_ENCODING;
use hyper::http::request::Parts;
use pelton_metrics::Warning;
use pelton_shard::Warnings;
use percent_encoding::percent_decode_str;

use super::path::Dialect;
use super::response::{HttpError, Result};
use crate::catalog::PolicyField;

/// The parameters that some route reads, other than the names of policies.
const PARAMETERS: &str = "applied backlogQuotaMap backlogQuotaType bundle checkAllowAutoCreation count \
    deleteSchema detail exact excludeConsumers excludePublishers exposeConsumerLevelMetricsInPrometheus \
    exposeTopicLevelMetricsInPrometheus force from getEarliestTimeInBacklog id initialPosition isGlobal key limit \
    listenerName messagePosition mode node perPartition replicated search splitCounts \
    subscription topic";

/// Parameters that Pulsar's clients send in ordinary use, and that make no difference here. A node of 0.7.0
/// adds `peltonRedirected` to its redirects during a rolling upgrade.
const HINTS: &str = "authoritative createLocalTopicOnly getPreciseBacklog \
    getTotalNonContiguousDeletedMessagesRange includeSystemTopic metadata metadataAutoCreationEnabled \
    peltonRedirected subscriptionBacklogSize updateLocal updateLocalTopicOnly";

fn is_known(parameter: &str) -> bool {
    let mut listed = PARAMETERS.split(' ').chain(HINTS.split(' '));
    listed.any(|it| it == parameter) || PolicyField::find(parameter).is_some()
}

/// The parts of a request that handlers read.
pub(super) struct Request {
    uri: Uri,
    body: Bytes,
    accepts_gzip: bool,
    dialect: Dialect,
}

impl Request {
    pub(super) fn new(head: &Parts, body: Bytes) -> Request {
        let codings = head.headers.get_all(ACCEPT_ENCODING).iter();
        let codings = Vec::from_iter(codings.filter_map(|value| value.to_str().ok()));
        Request {
            uri: head.uri.clone(),
            body,
            accepts_gzip: accepts_gzip(&codings.join(",")),
            dialect: Dialect::of(head),
        }
    }

    /// Returns a request that has only the parameters of one that another node has received.
    pub(super) fn of_query(query: &str) -> Request {
        Request {
            uri: format!("/?{query}").parse().unwrap_or_default(),
            body: Bytes::new(),
            accepts_gzip: false,
            dialect: Dialect::Standard,
        }
    }

    pub(super) fn raw_query(&self) -> &str {
        self.uri.query().unwrap_or_default()
    }

    pub(super) fn accepts_gzip(&self) -> bool {
        self.accepts_gzip
    }

    pub(super) fn dialect(&self) -> Dialect {
        self.dialect
    }

    pub(super) fn body(&self) -> &[u8] {
        &self.body
    }

    /// Logs the first parameter that asks for something and that no route reads. As in Pulsar, it is no error.
    pub(super) fn warn_of_unknown_parameter(&self) {
        let mut pairs = self
            .raw_query()
            .split('&')
            .filter_map(|it| it.split_once('='));
        if let Some((name, _)) = pairs.find(|it| !matches!(it.1, "" | "false") && !is_known(it.0)) {
            let path = self.uri.path();
            Warnings::of_process().count(Warning::OptionIgnored);
            pelton_shard::log!(
                once_a_minute WARN,
                "option_ignored",
                "{path} ignores the unknown parameter {name:?}"
            );
        }
    }

    /// Returns the decoded value of a query parameter. Fails if it is repeated with another value.
    pub(super) fn query(&self, key: &str) -> Result<Option<Cow<'_, str>>> {
        self.query_with(key, decode)
    }

    /// Like [`Self::query`], for free text, in which clients encode a space as `+`.
    pub(super) fn text(&self, key: &str) -> Result<Option<String>> {
        self.query_with(key, |value| decode(&value.replace('+', " ")).into_owned())
    }

    fn query_with<'a, T: PartialEq>(
        &'a self,
        key: &str,
        decode: impl Fn(&'a str) -> T,
    ) -> Result<Option<T>> {
        debug_assert!(is_known(key), "{key} is missing from PARAMETERS");
        let pairs = self.raw_query().split('&');
        let mut values = pairs
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
            .filter(|&(name, _)| name == key)
            .map(|(_, value)| decode(value));
        let first = values.next();
        if values.any(|value| Some(&value) != first.as_ref()) {
            return Err(HttpError::invalid(format!(
                "parameter {key} has conflicting values"
            )));
        }
        Ok(first)
    }

    /// Returns a boolean query parameter, which may be in any letter case.
    pub(super) fn flag(&self, key: &str, default: bool) -> Result<bool> {
        let Some(value) = self.query(key)? else {
            return Ok(default);
        };
        value.to_ascii_lowercase().parse().map_err(|_| {
            HttpError::invalid(format!(
                "parameter {key} must be true or false, not {value:?}"
            ))
        })
    }

    /// Returns the other reading of a segment with an unescaped `+`, by which an unknown client may
    /// mean a space.
    pub(super) fn form_decoded(&self, segment: &str) -> Option<String> {
        if self.dialect != Dialect::Standard {
            return None;
        }
        let raw = self
            .uri
            .path()
            .split('/')
            .find(|raw| raw.contains('+') && decode(raw) == segment)?;
        Some(decode(&raw.replace('+', " ")).into_owned())
    }
}

/// Returns whether an `Accept-Encoding` list allows gzip and does not prefer no coding (RFC 9110,
/// section 12.5.3).
fn accepts_gzip(codings: &str) -> bool {
    let codings = codings.to_ascii_lowercase().replace([' ', '\t'], "");
    let weight = |wanted: &str| {
        codings.split(',').find_map(|coding| {
            let (name, weight) = coding.split_once(";q=").unwrap_or((coding, "1"));
            (name == wanted).then(|| weight.parse().unwrap_or(0.0_f32))
        })
    };
    let gzip = ["gzip", "x-gzip", "*"].into_iter().find_map(weight);
    gzip.is_some_and(|gzip| gzip > 0.0 && gzip >= weight("identity").unwrap_or(0.0))
}

fn decode(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

pub(super) fn number(text: &str) -> Result<u64> {
    text.parse()
        .map_err(|_| HttpError::invalid(format!("{text:?} is not a non-negative integer")))
}

/// Parses Unix milliseconds. A time before 1970 precedes every message, as 0 does.
pub(super) fn time(text: &str) -> Result<u64> {
    match text.parse::<i64>() {
        Ok(..0) => Ok(0),
        _ => (text.parse()).map_err(|_| {
            HttpError::invalid(format!("{text:?} is not a time in Unix milliseconds"))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_used_only_if_accepted() {
        for codings in [
            "gzip",
            "br, GZIP ; q=0.5",
            "*",
            "x-gzip",
            "identity;q=0.1,gzip",
        ] {
            assert!(accepts_gzip(codings), "{codings}");
        }
        for codings in [
            "",
            "br",
            "gzip;q=0",
            "*, gzip;q=0.0",
            "gzip;q=x",
            "gzip;q=0.5, identity",
        ] {
            assert!(!accepts_gzip(codings), "{codings}");
        }
    }
}
