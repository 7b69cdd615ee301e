//! Authenticates and authorizes admin requests, with the same roles and rights as the Pulsar protocol.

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
use crate::auth::{AuthError, Credentials, Principal, Right};

/// The client of an admin connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
    /// The common name of its verified certificate, if any.
    pub(super) common_name: Option<String>,
}

/// The access level that a route requires.
#[derive(Debug, PartialEq, Eq)]
enum Access {
    Public,
    Authenticated,
    /// One of the rights for a namespace, `tenant/name`.
    Right(&'static [Right], String),
    Superuser,
}

/// Authorizes a request. Returns the caller's role if the response must be limited to the
/// namespaces in which that role has a right.
///
/// # Errors
/// 401 if authentication fails, 403 if the caller lacks permission.
pub(super) async fn authorize(
    state: &State,
    head: &Parts,
    peer: &Peer,
) -> Result<Option<String>, Failure> {
    let security = &state.shared.security;
    if security.tls().is_some() && !peer.is_tls && !peer.address.ip().is_loopback() {
        return Err(Failure::forbidden("remote clients must use https://"));
    }
    let path = segments(head.uri.path())?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let access = required_access(&head.method, &path);
    if access == Access::Public || !security.requires_auth() {
        return Ok(None);
    }
    let principal = authenticate(state, head, peer).await?;
    if security.is_superuser(Some(&principal)) {
        return Ok(None);
    }
    match access {
        Access::Public | Access::Authenticated => Ok(security
            .options()
            .restrict_metrics
            .then_some(principal.role)),
        Access::Right(any_of, namespace) => {
            state
                .shared
                .authorize(Some(&principal), any_of, &namespace)?;
            Ok(None)
        }
        Access::Superuser => Err(Failure::forbidden(format!(
            "role {:?} is not in --superuser-roles",
            principal.role
        ))),
    }
}

/// Routes that are not listed require a superuser.
fn required_access(method: &Method, path: &[&str]) -> Access {
    let is_read = method == Method::GET || method == Method::HEAD;
    let in_namespace = |tenant, name| format!("{tenant}/{name}");
    match *path {
        // Health probes carry no credentials.
        ["admin", "v2", "brokers", "health" | "ready"] => Access::Public,
        [] | ["metrics"] | ["pelton", ..] if is_read => Access::Authenticated,
        ["admin", "v2", "brokers" | "clusters" | "tenants", ..] if is_read => Access::Authenticated,
        ["admin", "v2", "namespaces", _] if is_read => Access::Authenticated,
        // Clients that use HTTP lookup need these routes.
        ["admin", "v2", "namespaces", tenant, name, "topics"]
        | ["admin", "v2", "schemas", tenant, name, ..]
        | ["admin", "v2", "persistent" | "non-persistent", tenant, name]
        | [
            "admin",
            "v2",
            "persistent" | "non-persistent",
            tenant,
            name,
            "partitioned",
        ]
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
            if is_read =>
        {
            Access::Right(Right::ANY, in_namespace(tenant, name))
        }
        ["admin", "v2", "namespaces" | "schemas", tenant, name, ..]
        | [
            "admin",
            "v2",
            "persistent" | "non-persistent",
            tenant,
            name,
            _,
            ..,
        ] => Access::Right(&[Right::Admin], in_namespace(tenant, name)),
        _ => Access::Superuser,
    }
}

async fn authenticate(state: &State, head: &Parts, peer: &Peer) -> Result<Principal, Failure> {
    let unauthorized = |error: AuthError| Failure::unauthorized(&error.to_string());
    let credentials = credentials(head, peer).map_err(unauthorized)?;
    match state.shared.security.authenticate(credentials) {
        Some(reply) => awaited(reply).await?.map_err(unauthorized),
        None => Err(Failure::broken("authentication is not enabled")),
    }
}

/// An `Authorization` header takes precedence over a client certificate.
fn credentials(head: &Parts, peer: &Peer) -> Result<Credentials, AuthError> {
    let Some(header) = head.headers.get(AUTHORIZATION) else {
        let name = peer.common_name.clone();
        return name
            .map(Credentials::Certificate)
            .ok_or(AuthError::MissingCredentials);
    };
    let header = str::from_utf8(header.as_bytes()).unwrap_or_default();
    match header.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(Credentials::Token(token.trim().into()))
        }
        Some((scheme, encoded)) if scheme.eq_ignore_ascii_case("basic") => STANDARD
            .decode(encoded.trim())
            .map(Credentials::Password)
            .map_err(|_| AuthError::MalformedHeader),
        _ => Err(AuthError::MalformedHeader),
    }
}

/// Lists, grants or revokes rights in a namespace.
pub(super) async fn permissions(
    state: &State,
    request: &Asked<'_>,
    namespace: &str,
    role: &[&str],
) -> Answered {
    Namespace::parse(namespace).map_err(|error| Failure::bad(error.to_string()))?;
    let rights: BTreeSet<Right> = match (request.method.as_str(), role) {
        ("GET", []) => {
            return Ok(Answer::json(
                &state.shared.catalog.rights().grants(namespace),
            ));
        }
        ("POST" | "PUT", [_]) => serde_json::from_slice(request.body).map_err(|error| {
            let example = r#"["produce", "consume", "admin"]"#;
            Failure::bad(format!(
                "expected a list of rights such as {example}: {error}"
            ))
        })?,
        ("DELETE", [_]) => BTreeSet::new(),
        (method, _) => {
            let reason = format!(
                "{method} is not allowed; use GET permissions, or POST or DELETE permissions/ROLE"
            );
            return Err(Failure::not_allowed(reason));
        }
    };
    record(
        state
            .shared
            .catalog
            .grant(namespace.to_owned(), role.concat(), rights),
    )
    .await?;
    Ok(Answer::done())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_require_more_access_than_reads() {
        let access = |method, path: &str| {
            let path: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
            required_access(&method, &path)
        };
        let in_namespace = |rights| Access::Right(rights, "a/b".into());
        let (get, post, delete) = (Method::GET, Method::POST, Method::DELETE);
        assert_eq!(
            access(get.clone(), "admin/v2/brokers/health"),
            Access::Public
        );
        assert_eq!(access(get.clone(), "metrics"), Access::Authenticated);
        assert_eq!(access(Method::HEAD, "metrics"), Access::Authenticated);
        assert_eq!(access(get.clone(), ""), Access::Authenticated);
        assert_eq!(access(post.clone(), ""), Access::Superuser);
        let topic = "admin/v2/persistent/a/b/t";
        assert_eq!(
            access(get.clone(), &format!("{topic}/partitions")),
            in_namespace(Right::ANY)
        );
        assert_eq!(
            access(post.clone(), &format!("{topic}/partitions")),
            in_namespace(&[Right::Admin])
        );
        assert_eq!(
            access(get.clone(), &format!("{topic}/stats")),
            in_namespace(&[Right::Admin])
        );
        assert_eq!(access(delete.clone(), topic), in_namespace(&[Right::Admin]));
        assert_eq!(
            access(get.clone(), "lookup/v2/topic/persistent/a/b/t"),
            in_namespace(Right::ANY)
        );
        assert_eq!(
            access(post.clone(), "admin/v2/namespaces/a/b/permissions/r"),
            in_namespace(&[Right::Admin])
        );
        let schema = "admin/v2/schemas/a/b/t/schema";
        assert_eq!(access(get.clone(), schema), in_namespace(Right::ANY));
        assert_eq!(access(post, schema), in_namespace(&[Right::Admin]));
        assert_eq!(access(delete, "admin/v2/tenants/a"), Access::Superuser);
        assert_eq!(access(get, "something/new"), Access::Superuser);
    }
}
