//! Which path and method asks for what: one line each. Source: wire spec 10.

use std::borrow::Cow;

use hyper::Method;
use hyper::http::request::Parts;
use pelton_wire::{Domain, Namespace, TopicName};
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::answer::{Answer, Answered, Failure};
use super::topics::{self, On};
use super::{State, access, explain, metrics, overview, policies, rates};
use crate::serve::Named;

/// The one cluster there is.
const CLUSTER: &str = "pelton";

/// The path that a page in a browser shows.
const PAGE: &str = include_str!("page.html");

pub(super) async fn answer(state: &State, head: &Parts, body: &[u8]) -> Answered {
    let path = segments(head.uri.path())?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let asked = Asked {
        method: &head.method,
        query: head.uri.query().unwrap_or_default(),
        body,
    };
    match *path {
        [] => asked.get(|| Answer::text("text/html; charset=utf-8", PAGE)),
        ["metrics"] => metrics::page(state, &asked).await,
        ["pelton", "overview"] => overview::answer(state).await,
        ["pelton", "explain"] => explain::answer(state, &asked).await,
        ["admin", "v2", "brokers", "health" | "ready"] => health(state),
        ["admin", "v2", "brokers", "dispatchRate"] => rates::of_server(state, &asked).await,
        ["admin", "v2", "brokers", "configuration", ref row @ ..] => {
            policies::of_server(state, &asked, row).await
        }
        ["admin", "v2", "brokers", CLUSTER] => asked.get(|| Answer::json(&[host(state)])),
        ["admin", "v2", "clusters"] => asked.get(|| Answer::json(&[CLUSTER])),
        ["admin", "v2", "clusters", CLUSTER] => {
            let url = &state.shared.urls[0];
            asked.get(|| Answer::json(&json!({ "brokerServiceUrl": url })))
        }
        ["admin", "v2", "tenants"] => tenants(state).await,
        ["admin", "v2", "tenants", tenant] => {
            let _known = namespaces(state, tenant).await?;
            let known = json!({ "adminRoles": [], "allowedClusters": [CLUSTER] });
            asked.get(|| Answer::json(&known))
        }
        ["admin", "v2", "namespaces", tenant] => {
            let known = namespaces(state, tenant).await?;
            asked.get(|| Answer::json(&known))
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
                _ => None,
            };
            topics_of(state, tenant, name, domain).await
        }
        ["admin", "v2", "namespaces", tenant, name, policy] => {
            policies::of_namespace(state, format!("{tenant}/{name}"), policy, &asked).await
        }
        ["admin", "v2", domain, tenant, name] if asked.is_get() => {
            topics_of(state, tenant, name, Some(domain_of(domain)?)).await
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
            let named = named("persistent", tenant, namespace, local)?;
            topics::schema(state, &named, version).await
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
            let named = named(domain, tenant, namespace, local)?;
            let on = On { state, named };
            on.answer(&asked, row).await
        }
        ["lookup", "v2", "topic", domain, tenant, namespace, local] => {
            let named = named(domain, tenant, namespace, local)?;
            let shard = state.owner(&named.name).index();
            let url = &state.shared.urls[shard as usize];
            let (empty, tls) = ("", state.shared.tls_url_of(&named.name).unwrap_or_default());
            asked.get(|| {
                Answer::json(&json!({
                    "brokerUrl": url, "nativeUrl": url, "brokerUrlTls": tls,
                    "httpUrl": empty, "httpUrlTls": empty,
                }))
            })
        }
        [
            "admin",
            "v3" | "v2",
            "functions" | "packages" | "transactions" | "worker",
            ..,
        ] => Err(Failure::not_allowed(
            "this server has no functions, packages or transactions",
        )),
        _ => Err(Failure::not_found(format!(
            "there is nothing at {}",
            head.uri.path()
        ))),
    }
}

/// A request, its path apart.
#[derive(Debug)]
pub(super) struct Asked<'a> {
    pub(super) method: &'a Method,
    query: &'a str,
    pub(super) body: &'a [u8],
}

impl Asked<'_> {
    fn is_get(&self) -> bool {
        self.method == Method::GET
    }

    /// Answers a GET, and nothing else.
    fn get(&self, answer: impl FnOnce() -> Answer) -> Answered {
        match self.is_get() {
            true => Ok(answer()),
            false => Err(Failure::not_allowed(format!(
                "{} is not offered here, GET is",
                self.method
            ))),
        }
    }

    /// Whether what is in use is to go all the same.
    pub(super) fn is_forced(&self) -> bool {
        self.of_query("force").as_deref() == Some("true")
    }

    /// A value of the query, decoded.
    pub(super) fn of_query(&self, key: &str) -> Option<Cow<'_, str>> {
        let pairs = self
            .query
            .split('&')
            .filter_map(|pair| pair.split_once('='));
        pairs
            .filter(|&(name, _)| name == key)
            .map(|(_, value)| percent_decode_str(value).decode_utf8_lossy())
            .next()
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

fn named(domain: &str, tenant: &str, namespace: &str, local: &str) -> Result<Named, Failure> {
    let domain = domain_of(domain)?.as_str();
    let name = format!("{domain}://{tenant}/{namespace}/{local}");
    Named::parse(&name).map_err(|refusal| Failure::bad(refusal.text))
}

/// Whether every shard takes turns. None is asked, so that no load delays the answer.
fn health(state: &State) -> Answered {
    let mut shards = state.shared.handles.iter();
    match shards.find(|shard| !shard.is_alive()) {
        None => Ok(Answer::text("text/plain", "ok")),
        Some(shard) => Err(Failure::broken(format!(
            "shard {} has taken no turn for a second or more",
            shard.index()
        ))),
    }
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

async fn topics_of(state: &State, tenant: &str, name: &str, domain: Option<Domain>) -> Answered {
    let names = names(state).await?;
    let wanted = names.iter().filter(|full| {
        TopicName::parse(full).is_ok_and(|parsed| {
            let of = parsed.namespace;
            (of.tenant, of.name) == (tenant, name) && domain.is_none_or(|one| one == parsed.domain)
        })
    });
    Ok(Answer::json(&wanted.collect::<Vec<_>>()))
}
