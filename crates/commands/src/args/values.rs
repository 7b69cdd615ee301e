//! Parsers of flag values. Counts, sizes and durations all take units.

use std::sync::Once;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use pelton_load::parse;
use pelton_wire::{Namespace, TopicName};

use crate::outcome::warn;

/// One week. A longer duration is probably a typo.
const DURATION_MAX: Duration = Duration::from_secs(604_800);

/// Returns a parser that takes one of the names, and gives the value beside it.
pub(super) fn one_of<T: Clone + Send + Sync + 'static>(
    choices: impl IntoIterator<Item = (PossibleValue, T)>,
) -> impl TypedValueParser<Value = T> {
    let (names, values): (Vec<_>, Vec<_>) = choices.into_iter().unzip();
    PossibleValuesParser::new(names.clone()).map(move |given| {
        let index = names.iter().position(|it| it.matches(&given, true));
        values[index.expect("the parser accepts only these names")].clone()
    })
}

pub(super) fn positive(text: &str) -> Result<f64, String> {
    let value = text
        .parse()
        .or_else(|_| parse::count::<u64>(text).map(|it| it as f64));
    let value = value.ok().filter(|value| value.is_finite() && *value > 0.0);
    value.ok_or_else(|| "expected a number above 0".into())
}

pub(super) fn at_least_1<T: TryFrom<u64> + Default + PartialOrd>(text: &str) -> Result<T, String> {
    let value = parse::count(text)
        .ok()
        .filter(|value| *value > T::default());
    value.ok_or_else(|| "expected an integer of at least 1, such as 500 or 100k".into())
}

/// Parses a duration of any length. A comma is a decimal point there, which gets a warning where it
/// looks like a separator of thousands.
pub(super) fn any_duration(text: &str) -> Result<Duration, String> {
    // A flag is parsed again if its command has a configuration file.
    static WARNED: Once = Once::new();
    let duration = parse::duration(text)?;
    let digits = |it: &str| it.bytes().take_while(u8::is_ascii_digit).count();
    if text.split(',').skip(1).any(|it| digits(it) == 3) {
        WARNED.call_once(|| {
            warn(&format!(
                "{text} is taken as {duration:?}, because a comma is a decimal point"
            ))
        });
    }
    Ok(duration)
}

/// Parses a duration, which may be 0.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let duration = Some(any_duration(text)?).filter(|it| *it <= DURATION_MAX);
    duration.ok_or_else(|| "expected a duration of at most a week".into())
}

pub(super) fn positive_duration(text: &str) -> Result<Duration, String> {
    let duration = Some(duration(text)?).filter(|it| !it.is_zero());
    duration.ok_or_else(|| "expected a duration above 0".into())
}

#[cfg(feature = "server")]
pub(super) fn whole_seconds(text: &str) -> Result<u64, String> {
    let with_unit = || any_duration(text).ok().filter(|it| it.subsec_nanos() == 0);
    let seconds = text.parse().ok().or_else(|| Some(with_unit()?.as_secs()));
    let seconds = seconds.filter(|&seconds| seconds > 0);
    seconds.ok_or_else(|| {
        "expected an integer of at least 1, in seconds or with a unit such as 5m".into()
    })
}

/// Parses any integer that fits, or a size with a unit.
#[cfg(feature = "server")]
pub(super) fn size<T: TryFrom<u64>>(text: &str) -> Option<T> {
    let bytes = text.parse().or_else(|_| parse::bytes(text));
    bytes.ok()?.try_into().ok()
}

#[cfg(feature = "server")]
pub(super) fn positive_bytes(text: &str) -> Result<u64, String> {
    size(text).filter(|&bytes| bytes > 0).ok_or_else(|| {
        "expected an integer of at least 1, in bytes or with KiB, MiB, GiB or TiB".into()
    })
}

pub(super) fn partitions(text: &str) -> Result<u32, String> {
    let max = pelton_shard::partition::PARTITIONS_MAX;
    let partitions = parse::count(text).ok().filter(|&it| it <= max);
    partitions.ok_or_else(|| format!("expected an integer from 0 to {max}"))
}

pub(super) fn namespace(text: &str) -> Result<String, String> {
    let namespace = Namespace::parse(text).map(|it| it.to_string());
    namespace.map_err(|_| "expected TENANT/NAMESPACE".into())
}

/// A valid topic name.
#[derive(Clone, Debug)]
pub(crate) struct Topic(String);

impl Topic {
    pub(crate) fn parse(text: &str) -> Result<Topic, String> {
        let topic = TopicName::parse(text).map(|it| Topic(it.to_string()));
        topic.map_err(|_| {
            "expected NAME or [persistent://]TENANT/NAMESPACE/NAME, of at most 1,024 bytes".into()
        })
    }

    pub(crate) fn name(&self) -> TopicName<'_> {
        TopicName::parse(&self.0).expect("it was parsed before")
    }
}

#[cfg(feature = "server")]
pub(super) fn segment_bytes(text: &str) -> Result<u32, String> {
    match size::<u32>(text) {
        Some(bytes) if bytes.is_multiple_of(4_096) => Ok(bytes),
        _ => Err("expected a multiple of 4096 below 4294967296 (4 GiB), e.g. 64MiB".into()),
    }
}
