//! Asks a server's admin API or a program's control socket. Both give the same JSON.

use std::collections::BTreeSet;
use std::fmt;

use pelton::Position;
use pelton_client::{Admin, ClientError, Method, path_segment, topic_path};
use pelton_control::Client;
use pelton_control::letters::Fate;
use pelton_control::protocol::{Past, Request};
use pelton_control::report::letters::Task;
use pelton_control::report::peek::Query;
use pelton_shard::broker::{KeyChange, Pause};
use pelton_wire::{TopicName, partition_name};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::topic_stats::{self, partition_count};
use crate::args::SourceArgs;
use crate::args::values::Topic;
use crate::outcome::{CliError, warn};

pub(super) enum Source {
    Server(Box<Admin>),
    Program(Client),
}

impl Source {
    pub(super) fn new(args: &SourceArgs) -> Result<Source, CliError> {
        if args.dir.is_some() && args.admin.has_flags() {
            warn("with --dir, the flags --url, --token and --tls-* have no effect");
        }
        Ok(match &args.dir {
            Some(path) => Source::Program(Client::new(path)),
            None => Source::Server(Box::new(args.admin.client()?)),
        })
    }

    /// Returns the JSON of the response.
    pub(super) fn call(&self, request: &Request) -> Result<String, CliError> {
        match self {
            Source::Server(admin) => call_server(admin, request),
            Source::Program(client) => client.call(request).map_err(CliError::failed),
        }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, json: &str) -> Result<T, CliError> {
        match self {
            Source::Server(admin) => Ok(admin.parse(json)?),
            Source::Program(_) => serde_json::from_str(json).map_err(|error| {
                CliError::Failed(format!(
                    "request to {self} failed: unexpected response: {error}"
                ))
            }),
        }
    }

    pub(super) fn get<T: DeserializeOwned>(&self, request: &Request) -> Result<T, CliError> {
        self.parse(&self.call(request)?)
    }

    /// Returns the names of a topic's partitions, or else its own.
    pub(super) fn members(&self, topic: &str) -> Result<Vec<String>, CliError> {
        self.get(&Request::Members {
            topic: topic.to_owned(),
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Server(admin) => admin.address().fmt(f),
            Source::Program(client) => client.path().display().fmt(f),
        }
    }
}

fn call_server(admin: &Admin, request: &Request) -> Result<String, CliError> {
    let get = |path: &str| admin.call(Method::GET, path, "");
    // Their duration depends on the data.
    let post = |path: &str, body: &str| {
        admin
            .clone()
            .with_timeout(None)
            .call(Method::POST, path, body)
    };
    let parameter = |start: &str, value: &Option<String>| {
        value
            .as_ref()
            .map_or_else(String::new, |it| format!("{start}={}", path_segment(it)))
    };
    // The keys of the command line are text.
    let key = |key: &Option<Vec<u8>>| key.as_deref().map(|it| String::from_utf8_lossy(it).into());
    let peek_parameters = |query: &Query| {
        let [id, from] = [query.id, query.from].map(|it| it.map(|it| it.to_string()));
        let (count, key) = (query.count, parameter("&key", &key(&query.key)));
        format!(
            "?count={count}{key}{}{}",
            parameter("&id", &id),
            parameter("&from", &from)
        )
    };
    Ok(match request {
        Request::Overview { search, limit } => get(&format!(
            "/pelton/overview?limit={limit}&search={}",
            path_segment(search)
        ))?,
        Request::Explain {
            topic,
            subscription,
        } => {
            let query = parameter("?topic", topic) + &parameter("&subscription", subscription);
            get(&format!("/pelton/explain{query}")).map_err(explain_error)?
        }
        Request::Topics { namespace } => json!(topics(admin, namespace)?).to_string(),
        Request::Members { topic } => {
            let topic = parse_topic(topic)?;
            let names = match partition_count(admin, &topic.name())? {
                0 => vec![topic.name().to_string()],
                count => Vec::from_iter((0..count).map(|it| partition_name(topic.name(), it))),
            };
            json!(names).to_string()
        }
        Request::Stats { topic } => topic_stats::fetch(admin, &parse_topic(topic)?.name())?,
        Request::Peek {
            topic,
            subscription,
            query,
        } => {
            let only = parameter("&subscription", subscription);
            get(&format!(
                "{}/peek{}{only}",
                path_of(topic)?,
                peek_parameters(query)
            ))?
        }
        Request::Pause {
            topic,
            subscription,
            pause,
        } => {
            let path = route_of(topic, subscription, &pause_route(*pause, ""))?;
            admin.call(Method::POST, &path, "")?
        }
        Request::SetKey {
            topic,
            subscription,
            key,
            change,
        } => {
            let (route, body) = match *change {
                KeyChange::Pause(pause) => (pause_route(pause, "Key"), Some(String::new())),
                KeyChange::Rate(rate) => ("keyRate".into(), rate.map(|it| json!(it).to_string())),
                KeyChange::Concurrency(jobs) => {
                    ("keyConcurrency".into(), jobs.map(|it| it.to_string()))
                }
            };
            let path = route_of(
                topic,
                subscription,
                &format!("{route}?key={}", path_segment(key)),
            )?;
            let method = body.as_ref().map_or(Method::DELETE, |_| Method::POST);
            admin.call(method, &path, &body.unwrap_or_default())?
        }
        Request::RetryNow {
            topic,
            subscription,
            key,
            id,
        } => {
            let query = parameter("?key", key) + &parameter("?id", &id.map(|it| it.to_string()));
            post(
                &route_of(topic, subscription, &format!("retryNow{query}"))?,
                "",
            )?
        }
        Request::Trace {
            topic,
            subscription,
        } => {
            let start = if topic.is_some() {
                "&subscription"
            } else {
                "?subscription"
            };
            let query = parameter("?topic", topic) + &parameter(start, subscription);
            get(&format!("/pelton/trace{query}"))?
        }
        Request::Backup { path } => post("/pelton/backup", &json!({ "path": path }).to_string())?,
        Request::DeadLetters {
            topic,
            subscription,
            task,
        } => {
            let path = subscription_path(topic, subscription)?;
            match task {
                Task::Peek(query) => get(&format!("{path}/deadLetters{}", peek_parameters(query)))?,
                Task::Settle(it) => {
                    let route = match it.fate {
                        Fate::Return => "returnDeadLetters",
                        Fate::Discard => "discardDeadLetters",
                    };
                    let ids = it
                        .positions
                        .as_ref()
                        .map(|all| Value::from_iter(all.iter().map(id_of)));
                    let body = ids.map_or_else(String::new, |it| it.to_string());
                    post(
                        &format!("{path}/{route}{}", parameter("?key", &key(&it.key))),
                        &body,
                    )?
                }
            }
        }
        Request::Rewind {
            topic,
            subscription,
            to,
        } => {
            let (time, body) = match to {
                Past::Earliest => (
                    String::new(),
                    json!({ "ledgerId": -1, "entryId": -1 }).to_string(),
                ),
                Past::At(position) => (String::new(), id_of(position).to_string()),
                Past::Since(unix_ms) => (format!("/{unix_ms}"), String::new()),
            };
            post(
                &route_of(topic, subscription, &format!("rewind{time}"))?,
                &body,
            )?
        }
    })
}

/// A server takes only Pulsar's names, while the library has others too.
fn parse_topic(name: &str) -> Result<Topic, CliError> {
    Topic::parse(name).map_err(|why| CliError::Usage(format!("invalid topic {name:?}: {why}")))
}

fn path_of(topic: &str) -> Result<String, CliError> {
    Ok(topic_path(&parse_topic(topic)?.name()))
}

fn subscription_path(topic: &str, name: &str) -> Result<String, CliError> {
    Ok(format!(
        "{}/subscription/{}",
        path_of(topic)?,
        path_segment(name)
    ))
}

fn id_of(position: &Position) -> Value {
    json!({ "ledgerId": position.ledger, "entryId": position.entry })
}

/// Returns the path of a `route` below a subscription.
fn route_of(topic: &str, subscription: &str, route: &str) -> Result<String, CliError> {
    Ok(format!(
        "{}/{route}",
        subscription_path(topic, subscription)?
    ))
}

/// `suffix` follows the verb. A server is told the length of a pause, and counts it by its own clock.
fn pause_route(pause: Pause, suffix: &str) -> String {
    let millis = match pause {
        Pause::Off => return format!("resume{suffix}"),
        Pause::On => return format!("pause{suffix}"),
        Pause::For(time) => u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
        Pause::UntilMs(end_ms) => end_ms.saturating_sub(pelton::threading::Clock::new().wall_ms()),
    };
    format!("pause{suffix}/{millis}")
}

fn explain_error(error: ClientError) -> CliError {
    match error.status() {
        Some(404 | 412) => CliError::Failed(format!(
            "{error}; check the name, or omit it to list all waiting subscriptions"
        )),
        Some(429 | 500..) => CliError::Failed(format!("{error}; try again later")),
        _ => error.into(),
    }
}

fn topics(admin: &Admin, namespace: &str) -> Result<BTreeSet<String>, CliError> {
    let mut topics = BTreeSet::<String>::new();
    for domain in ["persistent", "non-persistent"] {
        topics.extend(
            admin.get::<Vec<String>>(&format!("/admin/v2/{domain}/{namespace}/partitioned"))?,
        );
    }
    let all: Vec<String> =
        admin.get(&format!("/admin/v2/namespaces/{namespace}/topics?mode=ALL"))?;
    let is_partition = |name: &String| {
        TopicName::parse(name).is_ok_and(|it| topics.contains(&it.parent().to_string()))
    };
    let others = Vec::from_iter(all.into_iter().filter(|name| !is_partition(name)));
    topics.extend(others);
    Ok(topics)
}
