//! The configuration file of `pelton serve`.

use std::ffi::OsString;
use std::path::Path;

use clap::parser::ValueSource;
use pelton_shard::default_shards;
use pelton_shard::text::{REDACTED, shown_path};
use toml::{Table, Value};

use crate::args::{Serve, Shards};
use crate::config::{command, keys, load_with, merge_into, parse_toml};
use crate::outcome::{CliError, warn_of_ignored};

const BACKLOG_KEY: &str = "memory_backlog_bytes";

/// Applies the file, and the defaults that depend on what was given.
pub(super) fn load(serve: &Serve) -> Result<Serve, CliError> {
    load_with("serve", serve.config.as_deref(), merge)
}

/// Renders a configuration as TOML, with each key's help as a comment.
pub(super) fn to_toml(serve: &Serve) -> Result<String, CliError> {
    let mut values = Table::try_from(serve).map_err(CliError::failed)?;
    if !serve.is_backlog_given {
        values.remove(BACKLOG_KEY);
    }
    let mut text = String::new();
    for argument in keys(&command::<Serve>("serve")) {
        let key = argument.get_id().as_str();
        let help = argument.get_help().map(ToString::to_string);
        text += &format!("# {}\n", help.unwrap_or_default());
        // Every file that is a key holds a credential or a certificate, which users also paste in its place.
        let is_file = argument.get_value_names().is_some_and(|it| it == ["FILE"]);
        text += &match values.get(key) {
            Some(Value::String(path)) if is_file => match shown_path(Path::new(path)) {
                Some(path) => format!("{key} = {}\n\n", Value::String(path)),
                None => format!("{key} = \"{REDACTED}\" # not a file, and possibly a secret\n\n"),
            },
            Some(value) => format!("{key} = {value}\n\n"),
            None => format!("# {key} is not set\n\n"),
        };
    }
    text.pop();
    Ok(text)
}

fn merge(text: &str, flags: Vec<OsString>) -> Result<Serve, String> {
    let (mut serve, matches): (Serve, _) = merge_into("serve", text, &parse_toml(text)?, flags)?;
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
    // A printed configuration has every key, so only values other than the defaults count.
    let is_changed = |key: &str| {
        let command = command::<Serve>("serve");
        let default = keys(&command)
            .find(|it| it.get_id() == key)
            .map(clap::Arg::get_default_values);
        matches
            .get_raw(key)
            .is_some_and(|it| !it.eq(default.into_iter().flatten().map(|it| it.as_os_str())))
    };
    let is_node = !serve.cluster.cluster.is_empty();
    warn_of_ignored(&[
        (
            is_changed("listen_tls") && serve.tls_cert.is_none(),
            "--listen-tls",
            "without --tls-cert",
        ),
        (
            is_changed("trace_stall_ms") && serve.trace_dir.is_none(),
            "--trace-stall-ms",
            "without --trace-dir",
        ),
        (
            is_changed("flight_recorder") && !serve.flight_recorder && serve.trace_dir.is_some(),
            "--flight-recorder=false",
            "with --trace-dir",
        ),
        (
            is_changed("balance") && is_node,
            "--balance",
            "with --cluster, which balances its logical shards",
        ),
        (is_changed("disk") && is_node, "--disk", "with --cluster"),
    ]);
    Ok(serve)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cpus, Idle};
    use crate::config::NOT_KEYS;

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
    fn a_list_flag_replaces_the_list_of_the_file() {
        let file =
            "superuser_roles = [\"old\"]\nallowed_hosts = [\"*\"]\ncluster = [\"nats://old\"]";
        let given = [
            "--superuser-roles=a",
            "--superuser-roles=b",
            "--cluster=nats://a",
            "--cluster=nats://b",
        ];
        let serve = merge(file, flags(&given)).unwrap();
        assert_eq!(serve.superuser_roles, ["a", "b"]);
        assert_eq!(serve.cluster.cluster, ["nats://b"]);
        assert_eq!(serve.allowed_hosts, ["*"]);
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
    fn the_case_of_a_choice_does_not_matter() {
        let file = "durability = \"WRITTEN\"\nlog_level = \"Warn\"\nshards = \"Auto\"";
        let printed = |file: &str| to_toml(&merge(file, Vec::new()).unwrap()).unwrap();
        assert_eq!(printed(file), printed(&file.to_lowercase()));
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
            ("shards =\u{a0}2", "no-break space (U+00A0) at column 9"),
            ("idle = “busy”", "typographic quote"),
            ("idle = \"busy\u{a0}\"", r"invalid value 'busy\u{a0}'"),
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
