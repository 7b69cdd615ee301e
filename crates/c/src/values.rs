//! Parses the values of options.

use std::str::FromStr;
use std::time::Duration;

use pelton::policy::DispatchRate;

/// The error describes a valid value.
pub(crate) type Parsed<T> = Result<T, String>;

pub(crate) fn number<T: FromStr>(text: &str) -> Parsed<T> {
    let expected = |_| format!("an integer that fits in {}", std::any::type_name::<T>());
    text.parse().map_err(expected)
}

pub(crate) fn one_of<T: Copy>(text: &str, choices: &[(&str, T)]) -> Parsed<T> {
    let found = choices.iter().find(|(name, _)| *name == text);
    found.map(|it| it.1).ok_or_else(|| {
        let names: Vec<_> = choices.iter().map(|it| it.0).collect();
        format!("one of {}", names.join(", "))
    })
}

pub(crate) fn boolean(text: &str) -> Parsed<bool> {
    one_of(text, &[("true", true), ("false", false)])
}

/// Calls a method without arguments if `text` is true.
pub(crate) fn flag<B>(builder: B, text: &str, set: fn(B) -> B) -> Parsed<B> {
    Ok(if boolean(text)? {
        set(builder)
    } else {
        builder
    })
}

fn scaled(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (count, unit) = text.split_at(digits);
    one_of(unit, units).ok()?.checked_mul(count.parse().ok()?)
}

pub(crate) fn size<T: TryFrom<u64>>(text: &str) -> Parsed<T> {
    let units = [
        ("", 1),
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
    ];
    let bytes = scaled(text, &units).and_then(|it| it.try_into().ok());
    let range = std::any::type_name::<T>();
    bytes.ok_or_else(|| format!("a size such as 65536 or 64KiB, MiB or GiB that fits in {range}"))
}

pub(crate) fn duration(text: &str) -> Parsed<Duration> {
    const SECOND: u64 = 1_000_000_000;
    let units = [
        ("ns", 1),
        ("us", 1_000),
        ("ms", 1_000_000),
        ("s", SECOND),
        ("m", 60 * SECOND),
        ("h", 3_600 * SECOND),
    ];
    let time = scaled(text, &units).map(Duration::from_nanos);
    time.ok_or_else(|| "a duration such as 100ms, in ns, us, ms, s, m or h".to_owned())
}

pub(crate) fn list<'a, T>(text: &'a str, item: impl Fn(&'a str) -> Parsed<T>) -> Parsed<Vec<T>> {
    text.split(',').map(|it| item(it.trim())).collect()
}

/// Parses the messages for a period and an optional burst, as in `100/1m,5`.
pub(crate) fn rate(text: &str) -> Parsed<DispatchRate> {
    let parse = || {
        let (rate, burst) = pair(text, ',').map_or((text, None), |it| (it.0, Some(it.1)));
        let (messages, period) = pair(rate, '/').ok()?;
        let period = duration(period)
            .ok()
            .filter(|it| !it.is_zero() && it.subsec_nanos() == 0)?;
        Some(DispatchRate {
            messages: number(messages).ok()?,
            period_s: period.as_secs().try_into().ok()?,
            burst_messages: burst.map(number).transpose().ok()?,
            ..DispatchRate::default()
        })
    };
    let expected =
        "messages for a period of whole seconds and an optional burst, as in 10/1s or 100/1m,5";
    parse().ok_or_else(|| expected.to_owned())
}

pub(crate) fn pair(text: &str, separator: char) -> Parsed<(&str, &str)> {
    let parts = text
        .split_once(separator)
        .map(|(a, b)| (a.trim(), b.trim()));
    parts.ok_or_else(|| format!("two values with {separator:?} between them"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_do_not_wrap() {
        for text in [
            "1h",
            "60m",
            "3600s",
            "3600000ms",
            "3600000000us",
            "3600000000000ns",
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(3_600)), "{text}");
        }
        for text in ["", "5", "s", "-1s", "1.5s", "1µs", "9999999999h"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_fit_their_type() {
        for text in ["4GiB", "4096MiB", "4194304KiB", "4294967296"] {
            assert_eq!(size(text), Ok(1_u64 << 32), "{text}");
            assert!(size::<u32>(text).is_err(), "{text}");
        }
    }
}
