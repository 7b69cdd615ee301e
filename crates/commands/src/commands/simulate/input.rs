//! Reads and validates a user's scenario from TOML.

use std::{ops::Range, path::Path};

use pelton_balance::simulate::{LoadChanges, Scenario};
use pelton_text as text;
use serde::Deserialize;
use toml::Spanned;

use crate::config::toml_cause;
use crate::outcome::CliError;

/// The limit on shards times rounds. Every round is kept, which at this limit takes about 100 MB for
/// all strategies.
const SHARD_ROUNDS_MAX: u64 = 500_000;
const UNITS_MAX: usize = 100_000;
/// The load of 10,000 shards, far below where `f64` sums lose precision.
const LOAD_MAX: f64 = 1e6;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    title: Option<String>,
    rounds: Option<Spanned<u64>>,
    report_lag: Option<Spanned<u64>>,
    #[serde(default)]
    shard: Vec<Spanned<Shard>>,
    spike: Option<Spanned<Spike>>,
    noise: Option<Spanned<Noise>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Shard {
    #[serde(default)]
    units: Vec<Spanned<f64>>,
    foreign: Option<Spanned<f64>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Spike {
    shard: Spanned<usize>,
    factor: Spanned<f64>,
    first_round: Spanned<u64>,
    rounds: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Noise {
    amplitude: Spanned<f64>,
}

/// An error in the file, with its byte range and a remedy.
#[derive(Debug)]
struct InputError {
    at: Option<Range<usize>>,
    message: String,
    remedy: &'static str,
}

/// Reads and checks the file.
pub(super) fn read(path: &Path) -> Result<Scenario, CliError> {
    let text = text::read(path).map_err(|error| {
        CliError::Failed(format!(
            "reading {} failed: {error}; specify a TOML file with loads, see pelton simulate --help",
            path.display()
        ))
    })?;
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    parse(&text, &name).map_err(|error| {
        let line = error.at.map_or(1, |at| text::line_number(&text, at.start));
        CliError::Usage(format!(
            "reading {} failed: line {line}: {}; {}",
            path.display(),
            error.message,
            error.remedy
        ))
    })
}

fn parse(text: &str, name: &str) -> Result<Scenario, InputError> {
    let file: File = toml::from_str(text).map_err(|error| InputError {
        at: error.span(),
        message: toml_cause(text, &error),
        remedy: "pelton simulate --help shows an example",
    })?;
    if file.shard.is_empty() {
        return Err(InputError {
            at: None,
            message: "there is no shard".into(),
            remedy: "give each shard a [[shard]] with units = [LOAD, ...]",
        });
    }
    let mut shards = Vec::new();
    let mut foreign = Vec::new();
    for shard in &file.shard {
        let Shard {
            units,
            foreign: own,
        } = shard.get_ref();
        let loads: Result<Vec<f64>, InputError> = units.iter().map(load).collect();
        shards.push(loads?);
        foreign.push(own.as_ref().map_or(Ok(0.0), load)?);
    }
    if shards.iter().map(Vec::len).sum::<usize>() > UNITS_MAX {
        return Err(InputError {
            at: None,
            message: format!("there are more than {UNITS_MAX} units"),
            remedy: "merge small units",
        });
    }
    Ok(Scenario {
        name: name.into(),
        title: file
            .title
            .clone()
            .unwrap_or_else(|| "your own loads".into()),
        rounds: rounds(&file)?,
        report_lag: file.report_lag.as_ref().map_or(0, |lag| *lag.get_ref()),
        changes: changes(&file)?,
        shards,
        foreign,
    })
}

fn load(load: &Spanned<f64>) -> Result<f64, InputError> {
    match *load.get_ref() {
        value if (0.0..=LOAD_MAX).contains(&value) => Ok(value),
        value => Err(InputError {
            at: Some(load.span()),
            message: format!("{value} is not a valid load"),
            remedy: "expected points, one percent of one shard: 0 to 1000000",
        }),
    }
}

fn rounds(file: &File) -> Result<u64, InputError> {
    let Some(rounds) = &file.rounds else {
        return Ok(240);
    };
    match *rounds.get_ref() {
        0 => Err(InputError {
            at: Some(rounds.span()),
            message: "cannot simulate 0 rounds".into(),
            remedy: "use 1 or more, or omit it for 240",
        }),
        n if n.saturating_mul(file.shard.len() as u64) > SHARD_ROUNDS_MAX => Err(InputError {
            at: Some(rounds.span()),
            message: format!(
                "{n} rounds of {} shards are too many to keep",
                file.shard.len()
            ),
            remedy: "rounds times shards may be at most 500000",
        }),
        n => Ok(n),
    }
}

fn changes(file: &File) -> Result<LoadChanges, InputError> {
    match (&file.spike, &file.noise) {
        (None, None) => Ok(LoadChanges::None),
        (Some(_), Some(noise)) => Err(InputError {
            at: Some(noise.span()),
            message: "there is a [spike] and a [noise]".into(),
            remedy: "use only one of them",
        }),
        (Some(spike), None) => self::spike(spike.get_ref(), file.shard.len()),
        (None, Some(noise)) => {
            let amplitude = &noise.get_ref().amplitude;
            match *amplitude.get_ref() {
                value if (0.0..=1.0).contains(&value) => {
                    Ok(LoadChanges::Noise { amplitude: value })
                }
                value => Err(InputError {
                    at: Some(amplitude.span()),
                    message: format!("{value} is not a valid amplitude"),
                    remedy: "expected a number from 0 to 1; 0.2 is a fifth up or down",
                }),
            }
        }
    }
}

fn spike(spike: &Spike, shards: usize) -> Result<LoadChanges, InputError> {
    let error = |at: Range<usize>, message: String, remedy| {
        Err(InputError {
            at: Some(at),
            message,
            remedy,
        })
    };
    let shard = *spike.shard.get_ref();
    let factor = *spike.factor.get_ref();
    if shard >= shards {
        let message = format!("there is no shard {shard}");
        return error(spike.shard.span(), message, "shards are numbered from 0");
    }
    if !(0.0..=1000.0).contains(&factor) {
        let message = format!("{factor} is not a valid factor");
        return error(
            spike.factor.span(),
            message,
            "expected a number from 0 to 1000",
        );
    }
    let first_round = *spike.first_round.get_ref();
    if first_round.checked_add(spike.rounds).is_none() {
        let message = format!("round {first_round} is out of range");
        return error(spike.first_round.span(), message, "use a smaller number");
    }
    Ok(LoadChanges::Spike {
        shard,
        factor,
        first_round,
        rounds: spike.rounds,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_field() {
        let text = "title = \"hot\"\nrounds = 12\nreport_lag = 2\n\
            [[shard]]\nunits = [40, 20.5]\nforeign = 10\n[[shard]]\n\
            [spike]\nshard = 1\nfactor = 1.5\nfirst_round = 3\nrounds = 4\n";
        let scenario = parse(text, "mine").unwrap();
        let expected = Scenario {
            name: "mine".into(),
            title: "hot".into(),
            shards: vec![vec![40.0, 20.5], vec![]],
            foreign: vec![10.0, 0.0],
            rounds: 12,
            report_lag: 2,
            changes: LoadChanges::Spike {
                shard: 1,
                factor: 1.5,
                first_round: 3,
                rounds: 4,
            },
        };
        assert_eq!(scenario, expected);
        let format_number = parse("[[shard]]\nunits = [1]", "x").unwrap();
        assert_eq!((format_number.rounds, format_number.report_lag), (240, 0));
        assert_eq!(format_number.changes, LoadChanges::None);
    }

    #[test]
    fn errors_name_their_line() {
        let table = [
            ("[[shard]]\nunits = [1, -5]", 2, "-5 is not a valid load"),
            (
                "[[shard]]\nunits = [1,\n 2,\n nan]",
                4,
                "NaN is not a valid load",
            ),
            ("[[shard]]\nunits = [inf]", 2, "inf is not a valid load"),
            ("[[shard]]\n\nforeign = -0.1", 3, "-0.1 is not a valid load"),
            ("[[shard]]\nunits = [\"a\"]", 2, "invalid type: string"),
            ("[[shard]]\nunits = 5", 2, "invalid type: integer"),
            ("[[shard]]\nunit = [5]", 2, "unknown field `unit`"),
            ("[[shard]]\nunits = [5", 2, ""),
            ("round = 3\n[[shard]]", 1, "unknown field `round`"),
            ("rounds = 0\n[[shard]]", 1, "0 rounds"),
            ("\nrounds = 500001\n[[shard]]", 2, "too many to keep"),
            ("rounds = -1\n[[shard]]", 1, ""),
            ("title = \"empty\"", 1, "there is no shard"),
            ("", 1, "there is no shard"),
            (
                "[[shard]]\n[noise]\namplitude = 2",
                3,
                "2 is not a valid amplitude",
            ),
            ("[[shard]]\n[noise]", 2, "missing field `amplitude`"),
            (
                "[[shard]]\n[spike]\nshard = 1\nfactor = 2\nfirst_round = 1\nrounds = 1",
                3,
                "there is no shard 1",
            ),
            (
                "[[shard]]\n[spike]\nshard = 0\nfactor = -2\nfirst_round = 1\nrounds = 1",
                4,
                "-2 is not a valid factor",
            ),
            (
                "[noise]\namplitude = 0\n[[shard]]\n[spike]\nshard = 0\nfactor = 1\nfirst_round = 1\nrounds = 1",
                1,
                "a [spike] and a [noise]",
            ),
        ];
        for (text, line, message) in table {
            let error = parse(text, "x").expect_err(text);
            let found = error
                .at
                .clone()
                .map_or(1, |at| text::line_number(text, at.start));
            assert_eq!(found, line, "{text:?}: {error:?}");
            assert!(error.message.contains(message), "{text:?}: {error:?}");
            assert!(!error.message.contains('\n'), "{text:?}: {error:?}");
        }
    }
}
