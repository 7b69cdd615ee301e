//! Parses the times of events: ISO 8601, or numbers in some unit.

use std::ops::Range;

use jiff::civil::DateTime;
use jiff::{Timestamp, tz::TimeZone};

use super::record::{FIX_LINE, InputError, TimeUnit};

/// Unix seconds from 1973 to 2286. A number that is in this range in one unit is in no other.
const PLAUSIBLE_S: Range<i128> = 100_000_000..10_000_000_000;

/// `YYYYMMDDhhmm`, which is also in that range as milliseconds.
const COMPACT_DATES: Range<i128> = 190_001_010_000..210_001_010_000;

const BILLION: i128 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Number,
    WithOffset,
    Local,
}

impl Form {
    fn describe(self) -> &'static str {
        match self {
            Form::Number => "a number",
            Form::WithOffset => "a time with a UTC offset",
            Form::Local => "a time without a UTC offset",
        }
    }
}

/// The times of the lines so far.
#[derive(Debug)]
pub(super) struct Times<'a> {
    field: &'a str,
    unit: Option<TimeUnit>,
    /// The form and the line of the first time.
    first: Option<(Form, usize)>,
    /// Billionths of a number's unit, or else of a second.
    values: Vec<i128>,
    /// The first line without a time.
    missing: Option<usize>,
}

impl<'a> Times<'a> {
    pub(super) fn new(field: &'a str, unit: Option<TimeUnit>) -> Times<'a> {
        let in_name = |(_, symbol): &(_, &str)| {
            let name = field.to_lowercase();
            name.trim_end_matches([')', ']'])
                .strip_suffix(symbol)
                .is_some_and(|rest| rest.ends_with(['_', '(', '[', ' ']))
        };
        Times {
            field,
            unit: unit.or(TimeUnit::ALL
                .into_iter()
                .find(in_name)
                .map(|(unit, _)| unit)),
            first: None,
            values: Vec::new(),
            missing: None,
        }
    }

    pub(super) fn add(&mut self, line: usize, time: Option<&str>) -> Result<(), InputError> {
        let Some(time) = time else {
            self.missing = self.missing.or(Some(line));
            return Ok(());
        };
        let field = self.field;
        let (form, value) = parse(time.trim()).map_err(|(why, remedy)| {
            let shown = String::from_iter(time.chars().take(40));
            (format!("{field} of line {line} {why}: {shown:?}"), remedy)
        })?;
        let (first_form, first_line) = *self.first.get_or_insert((form, line));
        if form != first_form {
            let this = form.describe();
            let that = first_form.describe();
            let why = format!(
                "{field} is ambiguous: line {first_line} has {that}, and line {line} has {this}"
            );
            return Err((why, "write all times in one form"));
        }
        self.values.push(value);
        Ok(())
    }

    /// Returns each line's offset from the first, or `None` if no line has a time. A time that goes
    /// backwards is clamped, which preserves the order of the file.
    pub(super) fn offsets_ns(
        &self,
        notes: &mut Vec<String>,
    ) -> Result<Option<Vec<u64>>, InputError> {
        let (field, Some((form, _))) = (self.field, self.first) else {
            return Ok(None);
        };
        if let Some(line) = self.missing {
            let why = format!("line {line} has no {field}, but other lines do");
            return Err((why, "give every line a time, or none"));
        }
        let unit = if form == Form::Number {
            self.numeric_unit(notes)?
        } else {
            TimeUnit::Seconds
        };
        let mut latest = self.values[0];
        let mut backwards = 0;
        let offsets = self.values.iter().map(|&value| {
            backwards += usize::from(value < latest);
            latest = latest.max(value);
            u64::try_from((latest - self.values[0]) / unit.per_second()).unwrap_or(u64::MAX)
        });
        let offsets = offsets.collect();
        notes.extend((backwards > 0).then(|| {
            format!("lines whose {field} goes backwards, sent with the preceding line: {backwards}")
        }));
        Ok(Some(offsets))
    }

    fn numeric_unit(&self, notes: &mut Vec<String>) -> Result<TimeUnit, InputError> {
        let fits = |unit: &TimeUnit| {
            self.values
                .iter()
                .all(|it| PLAUSIBLE_S.contains(&(it / BILLION / unit.per_second())))
        };
        let by_size = TimeUnit::ALL.into_iter().find(|(unit, _)| fits(unit));
        let by_size = by_size.filter(|_| !COMPACT_DATES.contains(&(self.values[0] / BILLION)));
        if let Some((_, symbol)) =
            by_size.filter(|(unit, _)| self.unit.is_some_and(|it| it != *unit))
        {
            notes.push(format!(
                "{} looks like Unix times in {symbol}; if so, use --time-unit {symbol}",
                self.field
            ));
        }
        if let (Some((_, symbol)), None) = (by_size, self.unit) {
            notes.push(format!("{} was read as Unix times in {symbol}", self.field));
        }
        let unit = self.unit.or(by_size.map(|(unit, _)| unit));
        unit.ok_or_else(|| {
            let why = format!(
                "the unit of {} is ambiguous, since its numbers are not Unix times in any one unit",
                self.field
            );
            (why, "choose s, ms, us or ns with --time-unit")
        })
    }
}

fn parse(text: &str) -> Result<(Form, i128), (&'static str, &'static str)> {
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if let (Ok(whole), true) = (whole.parse::<u64>(), is_digits(fraction)) {
        if text.contains(',') && fraction.len() == 3 && whole < 1_000 && whole > 0 {
            return Err((
                "is ambiguous, since its comma may separate thousands or decimals",
                "write it without a comma",
            ));
        }
        let billionths: i128 = format!("{fraction:0<9.9}").parse().expect("nine digits");
        return Ok((Form::Number, i128::from(whole) * BILLION + billionths));
    }
    // Databases print the zone by name, and some programs use slashes with the year first.
    let iso = text
        .replacen(" UTC", "Z", 1)
        .replacen(" +", "+", 1)
        .replacen(" -", "-", 1)
        .replace('/', "-");
    if let Ok(time) = iso.parse::<Timestamp>() {
        return Ok((Form::WithOffset, time.as_nanosecond()));
    }
    if let Ok(time) = iso
        .parse::<DateTime>()
        .and_then(|time| TimeZone::UTC.to_timestamp(time))
    {
        return Ok((Form::Local, time.as_nanosecond()));
    }
    let date = Vec::from_iter(
        text.split([' ', 'T'])
            .next()
            .unwrap_or_default()
            .split(['/', '.', '-']),
    );
    Err(match date[..] {
        [first, second, year]
            if first.len() <= 2 && [first, second, year].into_iter().all(is_digits) =>
        {
            (
                "is ambiguous, since the day or the month may come first",
                "write it in ISO 8601, such as 2024-03-01T12:00:00Z",
            )
        }
        _ if text.contains(['E', 'e']) && text.replace(',', ".").parse::<f64>().is_ok() => (
            "is in scientific notation, which loses digits",
            "export the column as whole numbers",
        ),
        _ => ("is not an ISO 8601 time or a non-negative number", FIX_LINE),
    })
}
