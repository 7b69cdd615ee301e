//! Parses the times of events: ISO 8601, numbers in some unit, or a pattern.

use std::fmt::Display;
use std::ops::Range;

use jiff::civil::Time;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

use super::record::{FIX_LINE, InputError, InputFormat, TimeUnit};

const GIVE_PATTERN: &str = "give its strptime pattern with --time-format, such as '%d/%b/%Y:%T %z' \
    for the time of an access log, '%F %T%.f %z' or '%Y/%m/%d %T%.f' for a Go program, \
    or '%m/%d/%Y %H:%M'";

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
    fn of(offset: Option<Offset>) -> Form {
        offset.map_or(Form::Local, |_| Form::WithOffset)
    }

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
    pattern: Option<&'a str>,
    unit: Option<TimeUnit>,
    /// The form and the line of the first time.
    first: Option<(Form, usize)>,
    /// Billionths of a number's unit, or else of a second.
    values: Vec<i128>,
    /// The line of each value.
    lines: Vec<usize>,
    /// The first text that has followed the pattern.
    ignored: Option<String>,
    /// The first line without a time.
    missing: Option<usize>,
}

impl<'a> Times<'a> {
    pub(super) fn new(format: &'a InputFormat) -> Times<'a> {
        let (field, unit) = (format.time_field(), format.time_unit);
        let in_name = |(_, symbol): &(_, &str)| {
            let name = field.to_lowercase();
            name.trim_end_matches([')', ']'])
                .strip_suffix(symbol)
                .is_some_and(|rest| rest.ends_with(['_', '(', '[', ' ']))
        };
        Times {
            field,
            pattern: format.time_format.as_deref(),
            unit: unit.or(TimeUnit::ALL
                .into_iter()
                .find(in_name)
                .map(|(unit, _)| unit)),
            first: None,
            values: Vec::new(),
            lines: Vec::new(),
            ignored: None,
            missing: None,
        }
    }

    pub(super) fn add(&mut self, line: usize, time: Option<&str>) -> Result<(), InputError> {
        let Some(time) = time else {
            self.missing = self.missing.or(Some(line));
            return Ok(());
        };
        let field = self.field;
        let parsed = match self.pattern {
            Some(pattern) => self.parse_with(pattern, time.trim()),
            None => parse(time.trim()),
        };
        let (form, value) = parsed.map_err(|(why, remedy)| {
            // If earlier times could be read, this line is the odd one, such as a row of totals.
            let is_odd = self.first.is_some() && remedy == GIVE_PATTERN;
            let remedy = if is_odd { FIX_LINE } else { remedy };
            (
                format!("{field} of line {line} {why}: {:?}", shown(time)),
                remedy,
            )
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
        self.lines.push(line);
        Ok(())
    }

    /// Further words may follow the pattern. Go prints a zone's abbreviation and a monotonic time
    /// there, which no pattern matches.
    fn parse_with(&mut self, pattern: &str, text: &str) -> Result<(Form, i128), InputError> {
        let mismatch = |cause: &dyn Display| {
            let why = format!("does not match the pattern {pattern:?} ({cause})");
            (why, "correct --time-format or that line")
        };
        let parsed = BrokenDownTime::parse_prefix(pattern, text);
        let (mut time, end) = parsed.map_err(|error| mismatch(&error))?;
        let rest = text.get(end..).unwrap_or_default();
        if rest.starts_with(|c: char| !c.is_whitespace()) {
            return Err(mismatch(&format_args!("{:?} is left over", shown(rest))));
        }
        if self.ignored.is_none() && !rest.is_empty() {
            self.ignored = Some(shown(rest.trim_start()));
        }
        let offset = time.offset();
        time.set_offset(offset.or(Some(Offset::UTC)));
        let instant = time.to_timestamp().map_err(|error| mismatch(&error))?;
        Ok((Form::of(offset), instant.as_nanosecond()))
    }

    /// Returns each line's offset from the earliest, or `None` if no line has a time.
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
        let all = || self.values.iter().zip(&self.lines);
        let (earliest, first) = all().min().expect("a line has a time");
        let offset = |(value, line): (&i128, &usize)| {
            u64::try_from((value - earliest) / unit.per_second()).map_err(|_| {
                let why =
                    format!("{field} of line {first} is centuries before that of line {line}");
                (why, FIX_LINE)
            })
        };
        let offsets = all().map(offset).collect::<Result<_, _>>()?;
        if !self.values.is_sorted() {
            notes.push(format!(
                "the lines were sorted by time, starting with line {first}"
            ));
        }
        let ignored = self.ignored.iter();
        notes.extend(ignored.map(|it| format!("text after the time is ignored, such as {it:?}")));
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

/// Shortens a value for a message.
fn shown(text: &str) -> String {
    text.chars().take(60).collect()
}

fn parse(text: &str) -> Result<(Form, i128), InputError> {
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if let (Ok(whole), true) = (whole.parse::<u64>(), is_digits(fraction)) {
        if text.contains(',') && fraction.len() == 3 && whole < 1_000 && whole > 0 {
            return Err((
                "is ambiguous, since its comma may separate thousands or decimals".into(),
                "write it without a comma",
            ));
        }
        let billionths: i128 = format!("{fraction:0<9.9}").parse().expect("nine digits");
        return Ok((Form::Number, i128::from(whole) * BILLION + billionths));
    }
    if let Ok(time) = Pieces::parse(text) {
        let offset = time.to_numeric_offset();
        let civil = time.date().to_datetime(time.time().unwrap_or(Time::MIN));
        let Ok(instant) = offset.unwrap_or(Offset::UTC).to_timestamp(civil) else {
            return Err(("is out of range".into(), FIX_LINE));
        };
        return Ok((Form::of(offset), instant.as_nanosecond()));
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
                "is ambiguous, since the day or the month may come first".into(),
                GIVE_PATTERN,
            )
        }
        _ if text.contains(['E', 'e']) && text.replace(',', ".").parse::<f64>().is_ok() => (
            "is in scientific notation, which loses digits".into(),
            "export the column as whole numbers",
        ),
        _ => (
            "is not an ISO 8601 time or a non-negative number".into(),
            GIVE_PATTERN,
        ),
    })
}
