//! Which path and method asks for what: one line each. Source: wire spec 10.

use std::borrow::Cow;

use hyper::Method;
use hyper::http::request::Parts;
use pelton_wire::{Domain, Namespace, TopicName};
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::answer::{Answer, Answered, Failure};
use super::ask::record;
use super::topics::On;
use super::{State, access, contract, explain, metrics, overview, policies, rates, schemas};
use crate::topic::TopicPath;

/// The one cluster there is.
pub(super) const CLUSTER: &str = "pelton";

/// The path that a page in a browser shows.
const PAGE: &str = include_str!("page.html");

pub(super) async fn answer(state: &State, head: &Parts, body: &[u8]) -> Answered {
    let path = segments(head.uri.path())?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let asked = Asked {
        // hyper leaves out the body of a response to HEAD.
        method: if head.method == Method::HEAD {
            &Method::GET
        } else {
            &head.method
        },
        path: head.uri.path(),
        query: head.uri.query().unwrap_or_default(),
        body,
    };
    contract::check(&path, &asked)?;
    match *path {
        [] => Ok(Answer::text("text/html; charset=utf-8", PAGE)),
        ["metrics"] => metrics::page(state, &asked).await,
        ["pelton", "overview"] => overview::answer(state).await,
        ["pelton", "explain"] => explain::answer(state, &asked).await,
        ["admin", "v2", "brokers", "health" | "ready"] => super::health::check(state),
        ["admin", "v2", "brokers", "dispatchRate"] => rates::of_server(state, &asked).await,
        ["admin", "v2", "brokers", "configuration", ref row @ ..] => {
            policies::of_server(state, &asked, row).await
        }
        ["admin", "v2", "brokers", CLUSTER] => Ok(Answer::json(&[host(state)])),
        ["admin", "v2", "clusters"] => Ok(Answer::json(&[CLUSTER])),
        ["admin", "v2", "clusters", CLUSTER] => {
            let url = &state.shared.urls[0];
            Ok(Answer::json(&json!({ "brokerServiceUrl": url })))
        }
        ["admin", "v2", "tenants"] => tenants(state).await,
        ["admin", "v2", "tenants", tenant] => {
            let _known = namespaces(state, tenant).await?;
            let known = json!({ "adminRoles": [], "allowedClusters": [CLUSTER] });
            Ok(Answer::json(&known))
        }
        ["admin", "v2", "namespaces", tenant] => {
            let known = namespaces(state, tenant).await?;
            Ok(Answer::json(&known))
        }
        [
            "admin",
            "v2",
            "namespaces",
            tenant,
            name,
            "permissions",
            ref role @ ..,
        ] => {
            let namespace = format!("{tenant}/{name}");
            access::permissions(state, &asked, &namespace, role).await
        }
        ["admin", "v2", "namespaces", tenant, name, "topics"] => {
            let domain = match asked.of_query("mode").as_deref() {
                None | Some("PERSISTENT") => Some(Domain::Persistent),
                Some("NON_PERSISTENT") => Some(Domain::NonPersistent),
                Some("ALL") => None,
                Some(mode) => {
                    return Err(Failure::bad(format!(
                        "mode {mode:?} is not PERSISTENT, NON_PERSISTENT or ALL"
                    )));
                }
            };
            Ok(topics_of(&names(state).await?, tenant, name, domain))
        }
        ["admin", "v2", "namespaces", tenant, name, policy] => {
            policies::of_namespace(state, format!("{tenant}/{name}"), policy, &asked).await
        }
        ["admin", "v2", domain, tenant, name] => Ok(topics_of(
            &names(state).await?,
            tenant,
            name,
            Some(domain_of(domain)?),
        )),
        ["admin", "v2", domain, tenant, name, "partitioned"] if asked.method == Method::GET => {
            let names = record(state.shared.catalog.partitioned_topics()).await?;
            Ok(topics_of(&names, tenant, name, Some(domain_of(domain)?)))
        }
        [
            "admin",
            "v2",
            "schemas",
            tenant,
            namespace,
            local,
            "schema",
            ref version @ ..,
        ] => {
            let named = resolve(state, &asked, ["persistent", tenant, namespace, local]).await?;
            schemas::answer(state, named, version, &asked).await
        }
        [
            "admin",
            "v2",
            domain @ ("persistent" | "non-persistent"),
            tenant,
            namespace,
            local,
            ref row @ ..,
        ] => {
            let named = resolve(state, &asked, [domain, tenant, namespace, local]).await?;
            let on = On { state, named };
            on.answer(&asked, row).await
        }
        ["lookup", "v2", "topic", domain, tenant, namespace, local] => {
            let named = resolve(state, &asked, [domain, tenant, namespace, local]).await?;
            let shard = state.owner(&named.name).index();
            let url = &state.shared.urls[shard as usize];
            let (empty, tls) = ("", state.shared.tls_url_of(&named.name).unwrap_or_default());
            Ok(Answer::json(&json!({
                "brokerUrl": url, "nativeUrl": url, "brokerUrlTls": tls,
                "httpUrl": empty, "httpUrlTls": empty,
            })))
        }
        _ => Err(Failure::not_found(format!(
            "there is nothing at {}",
            head.uri.path()
        ))),
    }
}

/// The parts of a request that handlers read.
#[derive(Debug)]
pub(super) struct Asked<'a> {
    pub(super) method: &'a Method,
    path: &'a str,
    query: &'a str,
    pub(super) body: &'a [u8],
}

impl Asked<'_> {
    /// The query parameters, with decoded values.
    pub(super) fn parameters(&self) -> impl Iterator<Item = (&str, Cow<'_, str>)> {
        self.query
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| {
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                (name, percent_decode_str(value).decode_utf8_lossy())
            })
    }

    /// The decoded value of a query parameter.
    pub(super) fn of_query(&self, key: &str) -> Option<Cow<'_, str>> {
        self.parameters().find(|it| it.0 == key).map(|it| it.1)
    }

    /// A boolean query parameter, in any letter case.
    pub(super) fn flag(&self, key: &str, default: bool) -> Result<bool, Failure> {
        self.of_query(key).map_or(Ok(default), |value| {
            let parsed = value.to_ascii_lowercase().parse();
            parsed.map_err(|_| {
                Failure::bad(format!(
                    "parameter {key} must be true or false, not {value:?}"
                ))
            })
        })
    }

    /// The other reading of a path segment with an unescaped `+`, which Java's client sends for a space.
    pub(super) fn form_decoded(&self, segment: &str) -> Option<String> {
        let decode = |raw: &str| percent_decode_str(raw).decode_utf8_lossy().into_owned();
        let raw = self
            .path
            .split('/')
            .find(|raw| raw.contains('+') && decode(raw) == segment)?;
        Some(decode(&raw.replace('+', " ")))
    }
}

/// The parts of a path, decoded; empty ones at the end do not count.
pub(super) fn segments(path: &str) -> Result<Vec<String>, Failure> {
    let path = path.trim_matches('/');
    if path.is_empty() {
        return Ok(Vec::new());
    }
    let parts = path.split('/').map(|part| {
        let decoded = percent_decode_str(part).decode_utf8();
        decoded
            .map(String::from)
            .map_err(|_| Failure::bad(format!("{part:?} is not text once it is decoded")))
    });
    parts.collect()
}

fn domain_of(text: &str) -> Result<Domain, Failure> {
    match text {
        "persistent" => Ok(Domain::Persistent),
        "non-persistent" => Ok(Domain::NonPersistent),
        _ => Err(Failure::not_found(format!(
            "{text:?} is no domain: persistent and non-persistent are"
        ))),
    }
}

/// The topic that a path names. A `+` is read as a space if only that topic exists.
async fn resolve(
    state: &State,
    asked: &Asked<'_>,
    [domain, tenant, namespace, local]: [&str; 4],
) -> Result<TopicPath, Failure> {
    let domain = domain_of(domain)?.as_str();
    let on = |local: &str| {
        TopicPath::parse(&format!("{domain}://{tenant}/{namespace}/{local}"))
            .map(|named| On { state, named })
    };
    let literal = on(local)?;
    if let Some(spaced) = asked.form_decoded(local) {
        let spaced = on(&spaced)?;
        if !literal.exists().await? && spaced.exists().await? {
            return Ok(spaced.named);
        }
    }
    Ok(literal.named)
}

/// As a broker is called: without the scheme of its URL.
fn host(state: &State) -> &str {
    let url = &*state.shared.urls[0];
    url.trim_start_matches("pulsar://")
}

/// Names of all topics that clients can reach, of all shards, in order.
async fn names(state: &State) -> Result<Vec<String>, Failure> {
    let all = state.stats().await?;
    let topics = all.into_iter().flat_map(|shard| shard.broker.topics);
    let mut names: Vec<String> = topics.map(|topic| topic.name).collect();
    names.sort_unstable();
    Ok(names)
}

/// Those that have topics, and the one there always is.
async fn tenants(state: &State) -> Answered {
    let names = names(state).await?;
    let parsed = names.iter().filter_map(|name| TopicName::parse(name).ok());
    let mut tenants: Vec<&str> = parsed.map(|name| name.namespace.tenant).collect();
    tenants.push(Namespace::DEFAULT.tenant);
    tenants.sort_unstable();
    tenants.dedup();
    Ok(Answer::json(&tenants))
}

/// Namespaces of a tenant that have topics, and the one there always is.
async fn namespaces(state: &State, tenant: &str) -> Result<Vec<String>, Failure> {
    let names = names(state).await?;
    let parsed = names.iter().filter_map(|name| TopicName::parse(name).ok());
    let mut known: Vec<Namespace<'_>> = parsed.map(|name| name.namespace).collect();
    known.push(Namespace::DEFAULT);
    let of_tenant = known.iter().filter(|known| known.tenant == tenant);
    let mut known: Vec<String> = of_tenant
        .map(|known| format!("{}/{}", known.tenant, known.name))
        .collect();
    known.sort_unstable();
    known.dedup();
    match known.is_empty() {
        true => Err(Failure::not_found(format!(
            "tenant {tenant:?} has no topics"
        ))),
        false => Ok(known),
    }
}

fn topics_of(names: &[String], tenant: &str, name: &str, domain: Option<Domain>) -> Answer {
    let wanted = names.iter().filter(|full| {
        TopicName::parse(full).is_ok_and(|parsed| {
            let of = parsed.namespace;
            (of.tenant, of.name) == (tenant, name) && domain.is_none_or(|one| one == parsed.domain)
        })
    });
    Answer::json(&wanted.collect::<Vec<_>>())
}
