//! The methods and query parameters that each route accepts, checked before any handler runs.
//!
//! A path that is not listed here is not routed, so a new handler cannot ignore its method.

use super::answer::Failure;
use super::policies;
use super::route::{Asked, CLUSTER};

const GET: &str = "GET, HEAD";
const ALL: &str = "GET, HEAD, POST, PUT, DELETE";

/// Parameters that ask for a missing feature unless they are empty or `false`.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("replicated", "there is no geo-replication"),
    ("isGlobal", "there is no geo-replication"),
    ("listenerName", "there are no named listeners"),
    ("bundle", "there are no namespace bundles"),
];

/// Checks the request against its route. Unknown parameters are ignored, as in Pulsar.
pub(super) fn check(path: &[&str], asked: &Asked<'_>) -> Result<(), Failure> {
    let method = asked.method.as_str();
    let (allowed, parameters) = of_path(path, method)?;
    if !allowed.split(", ").any(|it| it == method) {
        return Err(Failure::wrong_method(method, allowed));
    }
    for (name, value) in asked.parameters() {
        if parameters.contains(&name) && asked.of_query(name).is_some_and(|first| first != value) {
            return Err(Failure::bad(format!(
                "parameter {name:?} has conflicting values"
            )));
        }
        if let Some((_, why)) = UNSUPPORTED.iter().find(|it| it.0 == name)
            && !value.is_empty()
            && !value.eq_ignore_ascii_case("false")
        {
            return Err(Failure::bad(format!(
                "parameter {name} is not supported: {why}"
            )));
        }
    }
    Ok(())
}

/// The `Allow` header, and the parameters of a method other than GET.
type Contract<'a> = Result<(&'static str, Vec<&'a str>), Failure>;

fn of_path<'a>(path: &[&'a str], method: &str) -> Contract<'a> {
    let unknown = || Failure::not_found(format!("there is nothing at /{}", path.join("/")));
    let allowed = match path {
        [] | ["metrics"] | ["pelton", "overview" | "explain"] => GET,
        ["lookup", "v2", "topic", _, _, _, _] => GET,
        [
            "admin",
            "v3" | "v2",
            "functions" | "packages" | "transactions" | "worker",
            ..,
        ] => {
            return Err(Failure::not_allowed(
                "this server has no functions, packages or transactions",
            ));
        }
        [
            "admin",
            "v2",
            "persistent" | "non-persistent",
            _,
            _,
            rest @ ..,
        ] => match rest {
            [] => GET,
            ["partitioned"] if method == "GET" => GET,
            [_, row @ ..] => return of_topic(row, method),
        },
        ["admin", "v2", rest @ ..] => match rest {
            ["brokers", "health" | "ready" | "configuration" | CLUSTER] => GET,
            ["brokers", "dispatchRate"] => ALL,
            ["brokers", "configuration", "values"] => GET,
            ["brokers", "configuration", _] => "DELETE",
            ["brokers", "configuration", _, _] => "POST",
            ["clusters" | "tenants"] | ["clusters", CLUSTER] | ["tenants" | "namespaces", _] => GET,
            ["namespaces", _, _, "topics" | "permissions"] => GET,
            ["namespaces", _, _, "permissions", _] => "POST, PUT, DELETE",
            ["namespaces", _, _, policy] => return of_policy(policy),
            ["schemas", _, _, _, "schema"] => {
                return Ok(("GET, HEAD, POST, DELETE", on_delete(method, &["force"])));
            }
            ["schemas", _, _, _, "schema", _] => GET,
            _ => return Err(unknown()),
        },
        _ => return Err(unknown()),
    };
    Ok((allowed, Vec::new()))
}

fn of_topic<'a>(row: &[&'a str], method: &str) -> Contract<'a> {
    let allowed = match row {
        [] => return Ok(("PUT, DELETE", on_delete(method, &["force", "deleteSchema"]))),
        // In Pulsar, `force` finishes an interrupted update. Here that always happens.
        ["partitions"] if method == "POST" => return Ok((ALL, vec!["force"])),
        ["partitions"] => return Ok((ALL, on_delete(method, &["force", "deleteSchema"]))),
        ["stats" | "internalStats" | "partitioned-stats" | "subscriptions"] => GET,
        ["terminate"] | ["all_subscription", "expireMessages", _] => "POST",
        ["unload"] => "PUT",
        [policy] => return of_policy(policy),
        ["subscription", _] => return Ok(("PUT, DELETE", on_delete(method, &["force"]))),
        [_, "dispatchRate"] | ["subscription", _, "dispatchRate"] => ALL,
        ["subscription", _, "explain"] => GET,
        [
            "subscription",
            _,
            "pause" | "resume" | "skip_all" | "resetcursor",
        ] => "POST",
        [
            "subscription",
            _,
            "skip" | "expireMessages" | "resetcursor",
            _,
        ] => "POST",
        _ => {
            return Err(Failure::not_found(format!(
                "{:?} is not offered for a topic",
                row.join("/")
            )));
        }
    };
    Ok((allowed, Vec::new()))
}

fn of_policy(name: &str) -> Contract<'_> {
    match name {
        "policies" => Ok((GET, Vec::new())),
        "backlogQuota" => Ok((ALL, vec![name, "backlogQuotaType"])),
        _ if policies::is_known(name) => Ok((ALL, vec![name])),
        _ => Err(policies::unknown(name)),
    }
}

fn on_delete(method: &str, parameters: &[&'static str]) -> Vec<&'static str> {
    match method {
        "DELETE" => parameters.to_vec(),
        _ => Vec::new(),
    }
}
