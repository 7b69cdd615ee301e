//! TOML files in place of flags: the configuration of `pelton serve`, and workloads.
//!
//! Each key is converted to its flag and parsed as one, so names, limits and defaults are defined
//! only in `args`.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command};
use pelton_load::syntax;
use pelton_text as text;
use serde::de::DeserializeOwned;
use toml::{Spanned, Value};

use crate::outcome::{CliError, usage_error_text, warn};

/// Flags that have no configuration key.
pub(crate) const NOT_KEYS: [&str; 2] = ["config", "print_config"];

/// The least similarity for a suggestion. clap uses the same threshold.
const SIMILARITY_MIN: f64 = 0.7;

/// The keys of a file or of one of its tables, with their places in the text.
pub(crate) type Table = BTreeMap<Spanned<String>, Value>;

/// Calls `merge` with the text of `file` and the flags of the subcommand `name`.
pub(crate) fn load_with<T>(
    name: &str,
    file: Option<&Path>,
    merge: impl FnOnce(&str, Vec<OsString>) -> Result<T, String>,
) -> Result<T, CliError> {
    // The flags are parsed again, which tells those that were given from defaults.
    let line = std::env::args_os()
        .skip(1)
        .skip_while(|arg| arg != name)
        .skip(1);
    let Some(file) = file else {
        return merge("", line.collect()).map_err(CliError::Usage);
    };
    let text = text::read(file).map_err(|error| {
        let file = file.display();
        CliError::Usage(format!("reading the configuration {file} failed: {error}"))
    })?;
    merge(&text, line.collect()).map_err(|reason| {
        let file = file.display();
        CliError::Usage(format!("the configuration {file} cannot be used: {reason}"))
    })
}

pub(crate) fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let line = text::line_number(text, error.span().unwrap_or_default().start);
        let cause = toml_cause(text, &error);
        format!("line {line}: TOML parse error: {cause}")
    })
}

/// Returns the arguments of the subcommand `name`. Flags override `table`, which is a part of
/// `text` and overrides the defaults.
pub(crate) fn merge_into<T: Args>(
    name: &'static str,
    text: &str,
    table: &Table,
    flags: Vec<OsString>,
) -> Result<(T, ArgMatches), String> {
    let command = command::<T>(name);
    let parse = |args: Vec<OsString>| {
        command
            .clone()
            .try_get_matches_from(args)
            .map_err(|error| first_line(&error))
    };
    let (given, mut args) = (parse(flags.clone())?, Vec::new());
    for (key, value) in table {
        let line = text::line_number(text, key.span().start);
        let at_line = |error: String| format!("line {line}: {error}");
        let key = key.get_ref();
        let known = keys(&command).find(|known| known.get_id() == key);
        let known = known.ok_or_else(|| at_line(unknown_key(&command, key)))?;
        let flag = format!("--{}", key.replace('_', "-"));
        let warn_of_type =
            || doubt(known, value).inspect(|it| warn(&at_line(format!("key {key} {it}"))));
        let arg = match (value, known.get_action().takes_values()) {
            (Value::Array(items), _) if items.is_empty() => {
                warn_of_type();
                continue;
            }
            (Value::Boolean(false), false) => continue,
            (Value::Boolean(true), false) => flag,
            _ => format!("{flag}={}", to_argument(key, value).map_err(at_line)?),
        };
        parse(vec![arg.clone().into()]).map_err(|error| at_line(format!("key {key}: {error}")))?;
        warn_of_type();
        // The items of a list flag would be added to those of the file.
        if given.value_source(key) != Some(ValueSource::CommandLine) {
            args.push(arg.into());
        }
    }
    args.extend(flags);
    let matches = parse(args)?;
    let parsed = T::from_arg_matches(&matches).map_err(|error| first_line(&error))?;
    Ok((parsed, matches))
}

/// Describes what becomes of a value that is not of the type of its key. Such files have worked, so
/// they are not refused.
fn doubt(key: &clap::Arg, value: &Value) -> Option<String> {
    let is_list =
        key.get_value_delimiter().is_some() || ["cpus", "work"].contains(&key.get_id().as_str());
    let is_boolean = key.get_value_parser().type_id() == TypeId::of::<bool>();
    match value {
        Value::Array(items) if is_list || items.len() == 1 => None,
        Value::Array(items) if items.is_empty() => {
            Some("takes one value, so the empty list leaves it unset".to_owned())
        }
        // The value is not shown, because it may be a secret.
        Value::Array(_) => Some(
            "takes one value, so the items of its list are joined by commas, which in a number is a \
             decimal comma; give only one"
                .to_owned(),
        ),
        Value::Boolean(it) if !is_boolean => Some(format!(
            "takes no boolean, so it has the text \"{it}\"; leave the key out to turn it off"
        )),
        _ => None,
    }
}

/// Returns the cause of an error in `text`. The error's own text quotes the line, which can hold a
/// password.
pub(crate) fn toml_cause(text: &str, error: &toml::de::Error) -> String {
    let number = text::line_number(text, error.span().unwrap_or_default().start);
    let pasted = text.lines().nth(number - 1).and_then(syntax::paste_error);
    pasted.unwrap_or_else(|| error.message().replace('\n', ", "))
}

pub(crate) fn command<T: Args>(name: &'static str) -> Command {
    T::augment_args(Command::new(name).no_binary_name(true))
}

fn first_line(error: &clap::Error) -> String {
    let text = usage_error_text(error);
    let line = text.lines().next().unwrap_or_default();
    line.trim_start_matches("error: ").to_owned()
}

pub(crate) fn keys(command: &Command) -> impl Iterator<Item = &clap::Arg> {
    let is_key = |known: &&clap::Arg| !NOT_KEYS.contains(&known.get_id().as_str());
    command.get_arguments().filter(is_key)
}

fn unknown_key(command: &Command, key: &str) -> String {
    let names = keys(command).map(|known| known.get_id().as_str());
    let nearest = names
        .map(|known| (strsim::jaro_winkler(known, key), known))
        .max_by(|a, b| a.0.total_cmp(&b.0));
    match (nearest, command.get_name()) {
        (Some((similarity, name)), _) if similarity >= SIMILARITY_MIN => {
            format!("unknown key {key:?}; did you mean {name}?")
        }
        (_, "serve") => format!("unknown key {key:?}; pelton serve --print-config lists them"),
        _ => format!("unknown key {key:?}; the keys are the flags that --help lists"),
    }
}

/// Formats a value as a flag's argument. Lists are comma-separated.
fn to_argument(key: &str, value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(_) | Value::Float(_) | Value::Boolean(_) => Ok(value.to_string()),
        Value::Array(items) if items.iter().all(|it| it.is_str() || it.is_integer()) => {
            let items = items.iter().map(|item| to_argument(key, item));
            // In a duration, a comma between digits would be a decimal point.
            let separator = if key == "work" { ", " } else { "," };
            Ok(items.collect::<Result<Vec<_>, _>>()?.join(separator))
        }
        other => Err(format!(
            "key {key}: a value of type {} is not supported; expected a string, a number, a boolean or a list of strings or integers",
            other.type_str()
        )),
    }
}
