//! Parses durations, counts and sizes with units. Errors say what is expected.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Parses `500us`, `1.5s`, `1h30m` or `2d`. A bare number is in seconds.
///
/// # Errors
/// If the text is not a duration, or is negative.
pub fn duration(text: &str) -> Result<Duration, String> {
    let with_unit = || {
        let span: Span = text.trim().parse().ok()?;
        let signed = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        signed.try_into().ok()
    };
    let duration = match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => with_unit(),
    };
    duration.ok_or_else(|| "expected a duration such as 5s, 250ms or 10m".into())
}

/// Parses `1000`, `1_000`, `100k`, `1.5M` or `1G`. The suffixes are powers of 1,000.
///
/// # Errors
/// If the text is not a whole number that fits in `T`.
pub fn count<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let parse = || {
        let text = text.trim().replace('_', "");
        let (number, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let zeros = match suffix {
            "" => 0,
            "k" | "K" => 3,
            "m" | "M" => 6,
            "g" | "G" => 9,
            _ => return None,
        };
        let number = number.trim_end();
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        // Shifting digits is exact, unlike multiplying a float.
        let is_whole = !whole.is_empty() && fraction.len() <= zeros;
        let digits = is_whole.then(|| format!("{whole}{fraction:0<zeros$}"))?;
        digits.parse::<u64>().ok()?.try_into().ok()
    };
    parse().ok_or_else(|| "expected an integer such as 500, 100k or 1.5M".into())
}

/// Parses `512`, `1KiB` or `64MB`. All units are powers of 1,024, as for containers.
///
/// # Errors
/// If the text is not a whole number with an optional unit.
pub fn bytes(text: &str) -> Result<u64, String> {
    let digits = text.find(|it: char| !it.is_ascii_digit());
    let (number, unit) = text.split_at(digits.unwrap_or(text.len()));
    let shift = match &*unit.trim_start().to_ascii_lowercase() {
        "" | "b" => Some(0),
        "k" | "ki" | "kb" | "kib" => Some(10),
        "m" | "mi" | "mb" | "mib" => Some(20),
        "g" | "gi" | "gb" | "gib" => Some(30),
        "t" | "ti" | "tb" | "tib" => Some(40),
        _ => None,
    };
    // TOML has no larger integers.
    let bytes = number.parse::<i64>().ok().zip(shift);
    let bytes = bytes.and_then(|(number, shift)| number.checked_mul(1 << shift));
    bytes
        .map(i64::cast_unsigned)
        .ok_or_else(|| "expected a whole number of bytes, KiB, MiB, GiB or TiB, e.g. 512MiB".into())
}

/// Parses `0.05` or `5%`.
///
/// # Errors
/// If the text is not from 0 to 1.
pub fn share(text: &str) -> Result<f64, String> {
    let share = match text.strip_suffix('%') {
        Some(percent) => percent.trim().parse().map(|percent: f64| percent / 100.0),
        None => text.parse(),
    };
    let share = share.ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "expected a share from 0 to 100%, such as 5% or 0.05".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_take_a_unit_or_are_seconds() {
        for (text, us) in [
            ("5", 5_000_000),
            ("0.2", 200_000),
            ("1.5s", 1_500_000),
            ("250 ms", 250_000),
            ("500us", 500),
            ("500µs", 500),
            ("1h30m", 5_400_000_000),
            ("2d", 172_800_000_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_micros(us)), "{text}");
        }
        for text in ["", "s", "-1", "-1s", "nan", "inf", "1 month", "5x"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn counts_are_exact_and_decimal() {
        for (text, expected) in [
            ("7", 7),
            ("1_000", 1_000),
            ("100k", 100_000),
            ("1.1M", 1_100_000),
        ] {
            assert_eq!(count(text), Ok(expected), "{text}");
        }
        for text in [
            "",
            "k",
            "-1",
            "1.5",
            "1.0005k",
            "1KiB",
            "1,000",
            "99999999999G",
        ] {
            assert!(count::<u64>(text).is_err(), "{text}");
        }
        assert!(count::<u32>("5G").is_err());
    }

    #[test]
    fn a_size_has_an_optional_unit() {
        for text in ["536870912", "524288k", "512MiB", "512 MB", "512Mi"] {
            assert_eq!(bytes(text), Ok(512 << 20), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5GiB", "1x", "99999999TiB"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_share_is_a_fraction_or_a_percentage() {
        assert_eq!((share("5%"), share("0.05")), (Ok(0.05), Ok(0.05)));
        assert!(share("5").is_err() && share("-1%").is_err() && share("nan").is_err());
    }
}
