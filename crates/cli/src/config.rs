//! TOML files in place of flags: the configuration of `pelton serve`, and workloads.
//!
//! Each key is converted to its flag and parsed as one, so names, limits and defaults are defined
//! only in `args`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command};
use pelton_load::text;
use pelton_shard::default_shards;
use toml::{Spanned, Table, Value};

use crate::args::{Serve, Shards};
use crate::outcome::CliError;

/// Flags that have no configuration key.
const NOT_KEYS: [&str; 2] = ["config", "print_config"];

const BACKLOG_KEY: &str = "memory_backlog_bytes";

/// The least similarity for a suggestion. clap uses the same threshold.
const SIMILARITY_MIN: f64 = 0.7;

/// Returns the arguments of the subcommand `name`. Flags override `file`, which overrides the
/// defaults.
pub(crate) fn load<T: Args>(name: &'static str, file: Option<&Path>) -> Result<T, CliError> {
    load_with(name, file, |text, flags| {
        Ok(merge_into(name, text, flags)?.0)
    })
}

/// Like [`load`], with the defaults that depend on what was given.
pub(crate) fn load_serve(serve: &Serve) -> Result<Serve, CliError> {
    load_with("serve", serve.config.as_deref(), merge)
}

fn load_with<T>(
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

/// Renders a configuration as TOML, with each key's help as a comment.
pub(crate) fn to_toml(serve: &Serve) -> Result<String, CliError> {
    let mut values = Table::try_from(serve).map_err(CliError::failed)?;
    if !serve.is_backlog_given {
        values.remove(BACKLOG_KEY);
    }
    let mut text = String::new();
    for argument in keys(&command::<Serve>("serve")) {
        let key = argument.get_id().as_str();
        let help = argument.get_help().map(ToString::to_string);
        text += &format!("# {}\n", help.unwrap_or_default());
        text += &match values.get(key) {
            Some(value) => format!("{key} = {value}\n\n"),
            None => format!("# {key} is not set\n\n"),
        };
    }
    text.pop();
    Ok(text)
}

fn merge(text: &str, flags: Vec<OsString>) -> Result<Serve, String> {
    let (mut serve, matches): (Serve, _) = merge_into("serve", text, flags)?;
    let is_given = |key| matches.value_source(key) != Some(ValueSource::DefaultValue);
    serve.is_backlog_given = is_given(BACKLOG_KEY);
    if !is_given("shards") {
        serve.shards = Shards::Exactly(default_shards(Some(&serve.data)));
    }
    if !serve.cluster.cluster.is_empty() {
        if !is_given("segment_bytes") {
            serve.segment_bytes = pelton_cluster::SEGMENT_BYTES;
        }
        if !is_given("log_bytes") {
            serve.log_bytes = pelton_cluster::LOG_BYTES;
        }
    }
    Ok(serve)
}

fn merge_into<T: Args>(
    name: &'static str,
    text: &str,
    flags: Vec<OsString>,
) -> Result<(T, ArgMatches), String> {
    // The error's own text quotes the line, which can hold a password.
    let table: BTreeMap<Spanned<String>, Value> = toml::from_str(text).map_err(|error| {
        let line = text::line_number(text, error.span().unwrap_or_default().start);
        let cause = error.message().replace('\n', ", ");
        format!("line {line}: TOML parse error: {cause}")
    })?;
    let command = command::<T>(name);
    let parse = |args: Vec<OsString>| {
        command
            .clone()
            .try_get_matches_from(args)
            .map_err(|error| first_line(&error))
    };
    let mut args = Vec::new();
    for (key, value) in &table {
        let line = text::line_number(text, key.span().start);
        let at_line = |error: String| format!("line {line}: {error}");
        let key = key.get_ref();
        let known = keys(&command).find(|known| known.get_id() == key);
        let known = known.ok_or_else(|| at_line(unknown_key(&command, key)))?;
        let flag = format!("--{}", key.replace('_', "-"));
        let arg = match (value, known.get_action().takes_values()) {
            (Value::Array(items), _) if items.is_empty() => continue,
            (Value::Boolean(false), false) => continue,
            (Value::Boolean(true), false) => flag,
            _ => format!("{flag}={}", to_argument(key, value).map_err(at_line)?),
        };
        parse(vec![arg.clone().into()]).map_err(|error| at_line(format!("key {key}: {error}")))?;
        args.push(arg.into());
    }
    // The last occurrence of a flag wins.
    args.extend(flags);
    let matches = parse(args)?;
    let parsed = T::from_arg_matches(&matches).map_err(|error| first_line(&error))?;
    Ok((parsed, matches))
}

fn command<T: Args>(name: &'static str) -> Command {
    T::augment_args(Command::new(name).no_binary_name(true))
}

fn first_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let line = text.lines().next().unwrap_or_default();
    line.trim_start_matches("error: ").to_owned()
}

fn keys(command: &Command) -> impl Iterator<Item = &clap::Arg> {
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
            Ok(items.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        other => Err(format!(
            "key {key}: a value of type {} is not supported; expected a string, a number, a boolean or a list of strings or integers",
            other.type_str()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cpus, Idle};

    fn flags(args: &[&str]) -> Vec<OsString> {
        args.iter().map(Into::into).collect()
    }

    #[test]
    fn flags_override_the_file_and_the_file_overrides_defaults() {
        let file = "shards = 2\npin = true\nlisten = \"127.0.0.1:7000\"";
        let serve = merge(file, flags(&["--shards", "3"])).unwrap();
        assert_eq!((serve.shards, serve.pin), (Shards::Exactly(3), true));
        assert_eq!(serve.listen, "127.0.0.1:7000".parse().unwrap());
        assert_eq!(serve.shard_port_base, 6_700);
    }

    #[test]
    fn cpus_are_a_string_or_a_list_and_round_trip() {
        for cpus in ["\"4,1-2\"", "[4, 1, 2]", "[4, \"1-2\"]"] {
            let file = format!("shards = \"auto\"\nidle = \"busy\"\ncpus = {cpus}");
            let printed = to_toml(&merge(&file, Vec::new()).unwrap()).unwrap();
            let serve = merge(&printed, Vec::new()).unwrap();
            assert_eq!((serve.shards, serve.idle), (Shards::Auto, Idle::Busy));
            assert_eq!(serve.cpus, Some(Cpus(vec![4, 1, 2])));
            let serve = merge(&file, flags(&["--cpus", "3"])).unwrap();
            assert_eq!(serve.cpus, Some(Cpus(vec![3])));
        }
    }

    #[test]
    fn every_flag_is_a_documented_key() {
        // JSON keeps unset options as null, whereas TOML omits them.
        let values = serde_json::json!(merge("", Vec::new()).unwrap());
        for argument in command::<Serve>("serve").get_arguments() {
            let key = argument.get_id().as_str();
            assert_eq!(argument.get_long(), Some(&*key.replace('_', "-")));
            assert!(argument.get_help().is_some(), "{key} has no help");
            assert_eq!(values.get(key).is_some(), !NOT_KEYS.contains(&key), "{key}");
        }
        for flag in NOT_KEYS {
            let error = merge(&format!("{flag} = true"), Vec::new()).unwrap_err();
            assert!(error.contains("unknown key"), "{error}");
        }
    }

    #[test]
    fn an_unknown_key_is_refused_with_the_nearest_name() {
        let error = merge("shard = 2", Vec::new()).unwrap_err();
        assert_eq!(error, "line 1: unknown key \"shard\"; did you mean shards?");
        let error = merge("zzz = 2", Vec::new()).unwrap_err();
        assert!(error.ends_with("--print-config lists them"), "{error}");
    }

    #[test]
    fn values_are_validated_like_flags() {
        for (bad, expected) in [
            (
                "shards = 0",
                "key shards: invalid value '0' for '--shards <N>': expected an integer",
            ),
            (
                "durability = \"often\"",
                "key durability: invalid value 'often'",
            ),
            (
                "shards = {}",
                "key shards: a value of type table is not supported",
            ),
            ("shards = 1.5", "key shards: invalid value '1.5'"),
            ("pin = \"perhaps\"", "key pin: invalid value"),
            ("cpus = \"2-1\"", "key cpus: invalid value '2-1'"),
            ("cpus = [0, 0]", "CPU 0 is listed twice"),
            ("idle = \"spin\"", "key idle: invalid value 'spin'"),
            ("shards = ", "TOML parse error"),
        ] {
            let error = merge(bad, Vec::new()).unwrap_err();
            assert!(
                error.contains(expected) && !error.contains('\n'),
                "{bad}: {error}"
            );
        }
    }

    #[test]
    fn a_default_value_that_is_given_counts_as_set() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("shard-2")).unwrap();
        let load = |file| {
            let serve = merge(file, vec!["--data".into(), data.path().into()]).unwrap();
            (serve.shards, serve.is_backlog_given)
        };
        assert_eq!(load(""), (Shards::Exactly(3), false));
        let file = "shards = 1\nmemory_backlog_bytes = \"256MiB\"";
        assert_eq!(load(file), (Shards::Exactly(1), true));
    }

    #[test]
    fn printed_configuration_round_trips() {
        let serve = merge("shards = 4\nadvertised_host = \"here\"", Vec::new()).unwrap();
        let text = to_toml(&serve).unwrap();
        let again = merge(&text, Vec::new()).unwrap();
        assert_eq!(format!("{again:?}"), format!("{serve:?}"));
        assert_eq!(to_toml(&again).unwrap(), text);
    }
}
