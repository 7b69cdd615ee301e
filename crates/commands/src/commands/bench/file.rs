//! Reads a workload file with its groups or steps.
//!
//! A flag overrides a table's key, which overrides the key at the top of the file.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};
use pelton_load::{Options, Scenario, Workload};
use pelton_text::line_number;
use serde::Deserialize;
use toml::{Spanned, Value};

use crate::args::bench::Setup;
use crate::args::workload::WorkloadArgs;
use crate::config::{Table, command, keys, merge_into, parse_toml};

#[derive(Deserialize)]
struct Tables {
    #[serde(default)]
    group: BTreeMap<Spanned<String>, Table>,
    #[serde(default)]
    step: BTreeMap<Spanned<String>, Table>,
}

/// A file together with the flags of a command.
pub(super) struct WorkloadFile<T> {
    /// The flags and the keys at the top of the file.
    pub(super) args: T,
    /// The flags of a workload that the command line has.
    pub(super) flags: Vec<String>,
    workloads: Vec<Workload>,
    has_steps: bool,
}

impl<T: Args> WorkloadFile<T> {
    pub(super) fn read(
        command_name: &'static str,
        text: &str,
        flags: Vec<OsString>,
        setup: fn(&T) -> &Setup,
    ) -> Result<WorkloadFile<T>, String> {
        let mut top: Table = parse_toml(text)?;
        let (tables, has_steps) = take_tables(text, &mut top)?;
        let merge = |table: &Table| merge_into::<T>(command_name, text, table, flags.clone());
        let (args, matches) = merge(&top)?;
        let shards = setup(&args).shard_count();
        let workload = |name, matches: &ArgMatches| {
            let args = WorkloadArgs::from_arg_matches(matches).map_err(|it| it.to_string())?;
            args.workload(name, shards)
        };
        let (workload_command, given) = (command::<WorkloadArgs>(""), merge(&Table::new())?.1);
        let workload_keys = || keys(&workload_command).map(|it| it.get_id().as_str());
        let is_given = |key: &&str| given.value_source(key) == Some(ValueSource::CommandLine);
        let flag = |key: &str| format!("--{}", key.replace('_', "-"));

        let mut workloads: Vec<Workload> = Vec::new();
        for (name, table) in tables {
            let own = Vec::from_iter(table.keys().cloned());
            let mut merged = top.clone();
            merged.retain(|key, _| !table.contains_key(key));
            merged.extend(table);
            let matches = merge(&merged)?.1;
            let is_of_workload =
                |key: &&Spanned<String>| workload_keys().any(|it| it == key.get_ref());
            if let Some(key) = own.iter().find(|it| !is_of_workload(it)) {
                let (line, key) = (line_number(text, key.span().start), key.get_ref());
                return Err(format!(
                    "line {line}: key {key} applies to the whole run; move it above the first table"
                ));
            }
            let mut next =
                workload(String::new(), &matches).map_err(|why| format!("in {name:?}: {why}"))?;
            // The name may tell a value that a flag has replaced, and the steps may now be alike.
            let replaced = own.iter().map(|it| it.get_ref().as_str()).find(is_given);
            let is_repeated = |other: &Workload| {
                Workload {
                    name: String::new(),
                    ..other.clone()
                } == next
            };
            next.name = match replaced.filter(|_| has_steps) {
                Some(_) if workloads.iter().any(is_repeated) => continue,
                Some(key) => format!("{name} (other {})", flag(key)),
                None => name,
            };
            workloads.push(next);
        }
        if workloads.is_empty() {
            workloads.push(workload(String::new(), &matches)?);
        }
        Ok(WorkloadFile {
            flags: workload_keys().filter(is_given).map(flag).collect(),
            args,
            workloads,
            has_steps,
        })
    }

    pub(super) fn options(&self, name: &'static str, scenario: Scenario) -> Options {
        Options {
            has_steps: self.has_steps,
            ..Options::new(name, scenario, self.workloads.clone())
        }
    }
}

/// Removes the groups or steps from `top`. Returns them in the order of the file, and whether they
/// are steps.
fn take_tables(text: &str, top: &mut Table) -> Result<(Vec<(String, Table)>, bool), String> {
    let at = |key: &Spanned<String>| line_number(text, key.span().start);
    for kind in ["group", "step"] {
        let Some((key, value)) = top.remove_entry(kind) else {
            continue;
        };
        let is_named = |(name, table): (&String, &Value)| !name.is_empty() && table.is_table();
        if !(value.as_table()).is_some_and(|it| !it.is_empty() && it.iter().all(is_named)) {
            let line = at(&key);
            return Err(format!(
                "line {line}: write each {kind} as a table [{kind}.NAME]"
            ));
        }
    }
    if let Some((key, _)) = top.iter().find(|(_, value)| value.is_table()) {
        let (line, key) = (at(key), key.get_ref());
        return Err(format!(
            "line {line}: unknown table {key:?}; a file can have [group.NAME] or [step.NAME]"
        ));
    }
    let Tables { group, step } = parse_toml(text)?;
    if let (false, Some(name)) = (group.is_empty(), step.keys().next()) {
        let line = at(name);
        return Err(format!(
            "line {line}: a file has groups or steps, not both; use two files"
        ));
    }
    let has_steps = !step.is_empty();
    let mut tables = Vec::from_iter(group.into_iter().chain(step));
    tables.sort_by_key(|(name, _)| name.span().start);
    let named = tables
        .into_iter()
        .map(|(name, table)| (name.into_inner(), table));
    Ok((named.collect(), has_steps))
}
