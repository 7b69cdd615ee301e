//! The flags of `pelton bench replay`.

use std::path::PathBuf;

use clap::builder::{PossibleValue, TypedValueParser};
use pelton_load::{InputFormat, TimeUnit};

use super::values::{one_of, positive};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Replay")]
pub(crate) struct Replay {
    /// File of events: JSON Lines or CSV, optionally in gzip
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,

    /// Field or column that holds a line's key; order is kept and checked per key. A line in which
    /// it is null or absent has no key
    #[arg(long, value_name = "FIELD")]
    key: Option<String>,

    /// Field or column that holds a line's time, in ISO 8601 or as a Unix time (default: time_ms)
    #[arg(long, value_name = "FIELD")]
    time_field: Option<String>,

    /// strptime pattern of times that are spelled in another way, e.g. '%F %T%.f %z'. Words after
    /// the time are ignored. A raw Go log needs '%Y/%m/%d %T%.f' with --header 0 --time-field 1, and
    /// a raw access log '%d/%b/%Y:%T %z]' with --delimiter '[' --header 0 --time-field 2
    #[arg(long, value_name = "PATTERN", conflicts_with = "time_unit")]
    time_format: Option<String>,

    /// Unit of numeric times (default: from the field's name or the numbers' size)
    #[arg(long, value_name = "UNIT", value_parser = time_unit_parser(), ignore_case = true)]
    time_unit: Option<TimeUnit>,

    /// CSV delimiter: one character, or tab (default: detected)
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    delimiter: Option<u8>,

    /// Line of the CSV header, or 0 if there is none (default: detected)
    #[arg(long, value_name = "LINE")]
    header: Option<usize>,

    /// Speed relative to the recording (default: fit into --duration)
    #[arg(long, value_name = "X", value_parser = positive, allow_negative_numbers = true)]
    pub(crate) speed: Option<f64>,
}

impl Replay {
    pub(crate) fn format(&self) -> InputFormat {
        InputFormat {
            key: self.key.clone(),
            time_field: self.time_field.clone(),
            time_format: self.time_format.clone(),
            time_unit: self.time_unit,
            delimiter: self.delimiter,
            header: self.header,
        }
    }
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        name if name.eq_ignore_ascii_case(b"tab") || name == b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected one ASCII character, or tab".into()),
    }
}

fn time_unit_parser() -> impl TypedValueParser<Value = TimeUnit> {
    one_of(TimeUnit::ALL.map(|(unit, symbol)| (PossibleValue::new(symbol), unit)))
}
