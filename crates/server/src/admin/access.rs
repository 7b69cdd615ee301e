//! Who may ask for what: the same roles and rights as for clients of the protocol. Source: wire spec 7.7.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use pelton_wire::Namespace;

use super::State;
use super::answer::{Answer, Answered, Failure};
use super::ask::{awaited, record};
use super::route::{Asked, segments};
use crate::security::{Credentials, Principal, Right};
use crate::serve::Ask;

/// Where a request comes from.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    /// It came inside TLS.
    pub(super) is_tls: bool,
    /// The common name in its certificate, if it showed one.
    pub(super) common_name: Option<String>,
}

/// What a request asks of whoever makes it.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    /// Any role that is proven.
    Role,
    /// One of the rights for a namespace, `tenant/name`.
    Right(&'static [Right], String),
    Superuser,
}

/// Whether a request may be answered.
///
/// # Errors
/// Nobody knows who asks (401), or who it is may not (403).
pub(super) async fn authorize(
    state: &State,
    head: &Parts,
    peer: &Peer,
) -> Result<Option<String>, Failure> {
    let security = &state.shared.security;
    if security.tls().is_some() && !peer.is_tls && !peer.address.ip().is_loopback() {
        return Err(Failure::forbidden(
            "from another host this is answered over https:// alone",
        ));
    }
    let path = segments(head.uri.path())?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let need = need_of(&head.method, &path);
    if need == Need::Nothing || !security.requires_auth() {
        return Ok(None);
    }
    let who = who_asks(state, head, peer).await?;
    match need {
        Need::Right(any_of, namespace) => {
            state.shared.check(Some(&who), any_of, &namespace)?;
            Ok(None)
        }
        Need::Superuser if !security.is_superuser(Some(&who)) => Err(Failure::forbidden(format!(
            "role {:?} is none of --superuser-roles",
            who.role
        ))),
        _ => Ok(None),
    }
}

/// What is not named here is for superusers.
fn need_of(method: &Method, path: &[&str]) -> Need {
    let reads = method == Method::GET;
    let of = |tenant, name| format!("{tenant}/{name}");
    match *path {
        // Probes ask without credentials, and hear "ok".
        ["admin", "v2", "brokers", "health" | "ready"] => Need::Nothing,
        [] | ["metrics"] | ["pelton", ..] if reads => Need::Role,
        ["admin", "v2", "brokers" | "clusters" | "tenants", ..] if reads => Need::Role,
        ["admin", "v2", "namespaces", _] if reads => Need::Role,
        // What clients ask that look topics up over HTTP.
        ["admin", "v2", "namespaces", tenant, name, "topics"]
        | ["admin", "v2", "schemas", tenant, name, ..]
        | ["admin", "v2", "persistent" | "non-persistent", tenant, name]
        | [
            "admin",
            "v2",
            "persistent" | "non-persistent",
            tenant,
            name,
            _,
            "partitions",
        ]
        | ["lookup", "v2", "topic", _, tenant, name, _]
            if reads =>
        {
            Need::Right(Right::ANY, of(tenant, name))
        }
        ["admin", "v2", "namespaces", tenant, name, ..]
        | [
            "admin",
            "v2",
            "persistent" | "non-persistent",
            tenant,
            name,
            _,
            ..,
        ] => Need::Right(&[Right::Admin], of(tenant, name)),
        _ => Need::Superuser,
    }
}

async fn who_asks(state: &State, head: &Parts, peer: &Peer) -> Result<Principal, Failure> {
    let proof = proof_of(head, peer).map_err(Failure::unauthorized)?;
    match state.shared.security.authenticate(proof) {
        Some(from) => awaited(from).await?.map_err(Failure::unauthorized),
        None => Err(Failure::broken("nobody checks who asks")),
    }
}

fn proof_of(head: &Parts, peer: &Peer) -> Result<Credentials, &'static str> {
    let Some(header) = head.headers.get(AUTHORIZATION) else {
        let name = peer.common_name.clone();
        return name
            .map(Credentials::Certificate)
            .ok_or("give a token, a password or a certificate");
    };
    let header = header.to_str().ok().and_then(|text| text.split_once(' '));
    match header {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(Credentials::Token(token.trim().into()))
        }
        Some((scheme, text)) if scheme.eq_ignore_ascii_case("basic") => {
            let decoded = STANDARD.decode(text.trim());
            decoded
                .map(Credentials::Password)
                .map_err(|_| "the password is not base64")
        }
        _ => Err("give a token (Bearer) or a password (Basic)"),
    }
}

/// Who may do what in a namespace. Source: wire spec 10.
pub(super) async fn permissions(
    state: &State,
    asked: &Asked<'_>,
    namespace: &str,
    role: &[&str],
) -> Answered {
    Namespace::parse(namespace).map_err(|error| Failure::bad(error.to_string()))?;
    let rights: BTreeSet<Right> = match (asked.method.as_str(), role) {
        ("GET", []) => return Ok(Answer::json(&state.shared.records.rights().of(namespace))),
        ("POST" | "PUT", [_]) => serde_json::from_slice(asked.body).map_err(|error| {
            let example = r#"["produce", "consume", "admin"]"#;
            Failure::bad(format!(
                "the rights are not a list such as {example}: {error}"
            ))
        })?,
        ("DELETE", [_]) => BTreeSet::new(),
        (method, _) => {
            let reason = format!("{method} is not offered here: GET all, POST and DELETE a role's");
            return Err(Failure::not_allowed(reason));
        }
    };
    let ask = Ask::Grant {
        namespace: namespace.to_owned(),
        role: role.concat(),
        rights,
    };
    record(state, ask).await?;
    Ok(Answer::done())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_changes_something_needs_more_than_who_looks() {
        let need = |method, path: &str| {
            let path: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
            need_of(&method, &path)
        };
        let of = |rights| Need::Right(rights, "a/b".into());
        let (get, post, delete) = (Method::GET, Method::POST, Method::DELETE);
        assert_eq!(need(get.clone(), "admin/v2/brokers/health"), Need::Nothing);
        assert_eq!(need(get.clone(), "metrics"), Need::Role);
        assert_eq!(need(get.clone(), ""), Need::Role);
        assert_eq!(need(post.clone(), ""), Need::Superuser);
        let topic = "admin/v2/persistent/a/b/t";
        assert_eq!(
            need(get.clone(), &format!("{topic}/partitions")),
            of(Right::ANY)
        );
        assert_eq!(
            need(post.clone(), &format!("{topic}/partitions")),
            of(&[Right::Admin])
        );
        assert_eq!(
            need(get.clone(), &format!("{topic}/stats")),
            of(&[Right::Admin])
        );
        assert_eq!(need(delete.clone(), topic), of(&[Right::Admin]));
        assert_eq!(
            need(get.clone(), "lookup/v2/topic/persistent/a/b/t"),
            of(Right::ANY)
        );
        assert_eq!(
            need(post.clone(), "admin/v2/namespaces/a/b/permissions/r"),
            of(&[Right::Admin])
        );
        assert_eq!(need(delete, "admin/v2/tenants/a"), Need::Superuser);
        assert_eq!(need(get, "something/new"), Need::Superuser);
    }
}
