//! The binary has every flag, configuration key, route, metric and JSON key in `interface.txt`.
//!
//! The test finds accidental changes. For an intended one, edit that file and add an upgrade step.

use std::collections::BTreeSet;
use std::process::Command;

use pelton_testkit::{Server, binary};
use pelton_wire::commands::SubType;
use serde_json::Value;

use super::{NAMESPACE, TOPICS, serve};

type Facts = BTreeSet<String>;

#[test]
fn the_interface_has_every_listed_line() {
    let today = observe();
    let missing: Vec<_> = include_str!("interface.txt")
        .lines()
        .filter(|line| !today.contains(*line))
        .collect();
    assert!(missing.is_empty(), "missing:\n{}", missing.join("\n"));
}

pub(super) fn observe() -> Facts {
    let mut facts = Facts::new();
    flags("", &mut facts);
    let config = run("serve --print-config");
    let keys = config.lines().map(|line| line.trim_start_matches("# "));
    let keys = keys.filter_map(|line| line.split_once(" = ").or(line.split_once(" is not set")));
    facts.extend(keys.map(|(key, _)| format!("config {key}")));
    routes(&mut facts);
    reports(&mut facts);
    client_commands(&mut facts);
    facts
}

fn run(arguments: &str) -> String {
    let output = Command::new(binary())
        .args(arguments.split_whitespace())
        .output()
        .unwrap();
    assert!(output.status.success(), "pelton {arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Reads flags, their defaults and their possible values from the help of a command and its subcommands.
fn flags(command: &str, facts: &mut Facts) {
    facts.insert(format!("pelton{command}"));
    let help = run(&format!("{command} -h"));
    let mut section = "";
    let mut flag = "";
    for line in help.lines() {
        let mut words = line.split_whitespace();
        if !line.starts_with(' ') {
            section = line;
            flag = "ARGUMENT";
        } else if section == "Commands:" {
            if let Some(name) = words.next().filter(|name| *name != "help") {
                flags(&format!("{command} {name}"), facts);
            }
        } else {
            for word in words.take_while(|word| word.starts_with('-')) {
                flag = word.trim_end_matches(',');
                facts.insert(format!("pelton{command} {flag}"));
            }
            for (marker, kind) in [
                ("[default: ", "default"),
                ("[possible values: ", "takes"),
                ("[env: ", "reads"),
            ] {
                let list = line
                    .split_once(marker)
                    .and_then(|(_, it)| it.split([']', '=']).next());
                let values = list.into_iter().flat_map(|list| list.split(", "));
                facts.extend(values.map(|value| format!("pelton{command} {flag} {kind} {value}")));
            }
        }
    }
}

fn reports(facts: &mut Facts) {
    for command in [
        "bench rtt --duration 0.05 --json -",
        "bench run --duration 0.05 --rate 1k --durability memory --json -",
        "bench flow --scene permits --json",
        "simulate S0 --json FILE",
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("report.json");
        let printed = run(&command.replace("FILE", file.to_str().unwrap()));
        let report = std::fs::read_to_string(file).unwrap_or(printed);
        report_keys(command, &report, facts);
    }
}

/// Runs the commands that take a server or its directory.
fn client_commands(facts: &mut Facts) {
    let dir = tempfile::tempdir().unwrap();
    let server = serve(&dir.path().join("data"));
    let copy = dir.path().join("copy");
    for command in [
        "subscriptions create t s --json --url ADMIN",
        "produce t hello --key k --property a=b --json --url PULSAR",
        "peek t s --json --url ADMIN",
        "consume t --count 1 --json --url PULSAR",
        "topics create p --partitions 2 --json --url ADMIN",
        "topics stats t --json --url ADMIN",
        "subscriptions list t --json --url ADMIN",
        "subscriptions create letters dlq --json --url ADMIN",
        "topics return-dead-letters letters --all --json --url ADMIN",
        "backup COPY --json --url ADMIN",
        "log repair COPY --dry-run --json",
    ] {
        let arguments = command
            .replace("ADMIN", &format!("http://{}", server.address_of("http")))
            .replace("PULSAR", &format!("pulsar://{}", server.address))
            .replace("COPY", copy.to_str().unwrap());
        report_keys(command, &run(&arguments), facts);
    }
}

/// Records keys only, since which values are null depends on the host.
fn report_keys(command: &str, report: &str, facts: &mut Facts) {
    let mut found = Facts::new();
    shape(
        "$",
        &serde_json::from_str(report).expect(command),
        &mut found,
    );
    // A benchmark has this key only if the host has disturbed it.
    if command.starts_with("bench") {
        found.remove("$.warnings");
    }
    let keys = found.iter().filter(|line| !line.contains(' '));
    facts.extend(keys.map(|key| format!("pelton {command} {key}")));
}

fn routes(facts: &mut Facts) {
    let data = tempfile::tempdir().unwrap();
    let server = serve(data.path());
    let mut client = server.backlog(SubType::KeyShared, 4);
    client.flow(2, 2);
    let ids = [(); 2].map(|()| client.receive_id());
    client.ack(2, ids[1]);
    server.update("PUT", &format!("{TOPICS}/p/partitions"), "1");
    client
        .subscribe("p-partition-0", "s", SubType::Failover, 3)
        .unwrap();
    client.produce("p-partition-0", 4, "p").unwrap();
    for line in include_str!("requests.txt").lines() {
        request(&server, line, facts);
    }
    let policies = server.get(&format!("{NAMESPACE}/policies?applied=true"));
    for (name, value) in policies.as_object().unwrap() {
        let body = if value.is_null() {
            "{}".to_owned()
        } else {
            value.to_string()
        };
        for scope in ["{N}", "{T}/idle"] {
            request(&server, &format!("POST {scope}/{name} {body}"), facts);
            request(&server, &format!("GET {scope}/{name}"), facts);
            request(&server, &format!("DELETE {scope}/{name}"), facts);
        }
    }
}

/// Sends `METHOD PATH [BODY]` and records the status and the shape of the response.
fn request(server: &Server, line: &str, facts: &mut Facts) {
    let mut parts = line.splitn(3, ' ');
    let [method, route, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let path = route.replace("{N}", NAMESPACE).replace("{T}", TOPICS);
    let (status, response) = server.http(method, &path, body);
    facts.insert(format!("{method} {route} {status}"));
    if route.starts_with("/metrics") {
        metrics(&response, facts);
    } else if let Ok(json) = serde_json::from_str(&response) {
        shape(&format!("{method} {route} $"), &json, facts);
    }
}

/// Records the path and type of every value. A null may later become a value of any type.
fn shape(path: &str, value: &Value, facts: &mut Facts) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items
                .iter()
                .for_each(|item| shape(&format!("{path}[]"), item, facts));
            "array"
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                facts.insert(format!("{path}.{key}"));
                shape(&format!("{path}.{key}"), field, facts);
            }
            "object"
        }
    };
    facts.insert(format!("{path} {kind}"));
}

fn metrics(page: &str, facts: &mut Facts) {
    for line in page.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            facts.insert(format!("metric {name_and_type}"));
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            let labels = labels
                .split("\",")
                .filter_map(|label| label.split_once('='));
            facts.extend(labels.map(|(label, _)| format!("metric {name} label {label}")));
        }
    }
}
