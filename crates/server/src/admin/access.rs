//! Authenticates and authorizes admin requests, with the same roles and rights as the Pulsar protocol.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;

use super::response::{self, HttpError};
use super::target::Namespace;
use crate::auth::{AuthError, Credentials, Principal, Right, Security};
use crate::state::Shared;

/// The client of an admin connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
    /// The common name of its verified certificate, if any.
    pub(super) common_name: Option<String>,
}

/// The access level that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access<'a> {
    Public,
    Authenticated,
    /// One of the rights for a namespace.
    Right(&'static [Right], Namespace<'a>),
    Superuser,
}

/// Once TLS is configured, only loopback clients may use plain HTTP.
pub(super) fn check_transport(security: &Security, peer: &Peer) -> response::Result<()> {
    if security.tls().is_some() && !peer.is_tls && !peer.address.ip().is_loopback() {
        return Err(HttpError::forbidden("remote clients must use https://"));
    }
    Ok(())
}

/// Authorizes a request. Returns the caller's role if the response must be limited to the
/// namespaces in which that role has a right.
///
/// # Errors
/// 401 if authentication fails or an anonymous caller lacks permission, 403 if another caller does.
pub(super) async fn authorize(
    shared: &Shared,
    access: Access<'_>,
    head: &Parts,
    peer: &Peer,
) -> response::Result<Option<String>> {
    let security = &shared.security;
    if access == Access::Public || !security.requires_auth() {
        return Ok(None);
    }
    // A Basic challenge makes browsers prompt for a password.
    let challenge = match security.accepts_passwords() {
        true => "Basic realm=\"pelton\"",
        false => "Bearer",
    };
    let unauthorized = |error| HttpError::unauthorized(error, challenge);
    let credentials = credentials(head, peer).map_err(unauthorized)?;
    let is_anonymous = matches!(credentials, Credentials::Anonymous);
    let principal = match security.authenticate(credentials) {
        Some(reply) => reply.await?.map_err(unauthorized)?,
        None => return Err(HttpError::internal("authentication is not enabled")),
    };
    // Some clients send their credentials only after a challenge.
    check_access(shared, access, principal).map_err(|error| match is_anonymous {
        true => unauthorized(AuthError::MissingCredentials),
        false => error,
    })
}

fn check_access(
    shared: &Shared,
    access: Access<'_>,
    principal: Principal,
) -> response::Result<Option<String>> {
    let security = &shared.security;
    if security.is_superuser(Some(&principal)) {
        return Ok(None);
    }
    match access {
        Access::Public | Access::Authenticated => Ok(security
            .options()
            .restrict_metrics
            .then_some(principal.role)),
        Access::Right(any_of, namespace) => {
            shared.authorize(Some(&principal), any_of, &namespace.to_string())?;
            Ok(None)
        }
        Access::Superuser => Err(HttpError::forbidden(format!(
            "role {:?} is not in --superuser-roles",
            principal.role
        ))),
    }
}

/// An `Authorization` header takes precedence over a client certificate.
fn credentials(head: &Parts, peer: &Peer) -> Result<Credentials, AuthError> {
    let Some(header) = head.headers.get(AUTHORIZATION) else {
        let name = peer.common_name.clone();
        return Ok(name.map_or(Credentials::Anonymous, Credentials::Certificate));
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
