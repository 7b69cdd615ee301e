//! Authenticates and authorizes admin requests, with the same roles and rights as the Pulsar protocol.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use pelton_shard::{Clock, log};

use super::response::{self, HttpError};
use super::target::Namespace;
use crate::auth::{AuthError, Credentials, Failures, Principal, Right, Security};
use crate::state::Shared;

/// The client of an admin connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
    /// Whether another node passes its request on.
    pub(super) is_relayed: bool,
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

/// Limits the attempts of each address to guess a token or a password.
pub(super) struct Logins {
    clock: Clock,
    failures: RefCell<Failures>,
}

impl Logins {
    pub(super) fn new(clock: Clock) -> Logins {
        let failures = RefCell::default();
        Logins { clock, failures }
    }

    fn check(&self, peer: &Peer) -> response::Result<()> {
        let (address, now_ns) = (peer.address.ip(), self.clock.now_ns());
        match self.failures.borrow_mut().allows(address, now_ns) {
            true => Ok(()),
            false => Err(HttpError::too_many_logins()),
        }
    }

    fn on_failure(&self, shared: &Shared, peer: &Peer, error: AuthError) {
        self.failures.borrow_mut().add(peer.address.ip());
        let counter = &shared.counters.auth_failures;
        counter.fetch_add(1, Ordering::Relaxed);
        log!(
            WARN,
            "admin_login_failed",
            "admin request of {} refused: authentication failed: {error}",
            peer.address
        );
    }
}

/// Once TLS is configured, only loopback clients may use plain HTTP.
pub(super) fn check_transport(security: &Security, peer: &Peer) -> response::Result<()> {
    if security.tls().is_some() && !peer.is_tls && !peer.address.ip().is_loopback() {
        return Err(HttpError::forbidden("remote clients must use https://"));
    }
    Ok(())
}

/// Authorizes a request. Returns the caller's role, unless it is a superuser. The response may then name
/// only the namespaces in which that role has a right.
///
/// # Errors
/// 401 if authentication fails or an anonymous caller lacks permission, 403 if another caller does.
/// 429 for any token or password from an address that has failed too often.
pub(super) async fn authorize(
    shared: &Shared,
    logins: &Logins,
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
    // A request without this header guesses nothing, so it neither counts nor is held up.
    let may_be_guess = head.headers.contains_key(AUTHORIZATION);
    if may_be_guess {
        logins.check(peer)?;
    }
    let credentials = credentials(head, peer);
    let is_anonymous = matches!(credentials, Ok(Credentials::Anonymous));
    let verdict = match credentials.map(|it| security.authenticate(it)) {
        Ok(Some(reply)) => reply.await?,
        Ok(None) => return Err(HttpError::internal("authentication is not enabled")),
        Err(error) => Err(error),
    };
    if may_be_guess {
        // Otherwise any number of guesses that are sent at once would all be answered.
        logins.check(peer)?;
        if let Err(error) = verdict {
            logins.on_failure(shared, peer, error);
        }
    }
    let principal = verdict.map_err(unauthorized)?;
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
        Access::Public | Access::Authenticated => Ok(Some(principal.role)),
        Access::Right(any_of, namespace) => {
            shared.authorize(Some(&principal), any_of, &namespace.to_string())?;
            Ok(Some(principal.role))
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
    // HTTP strips the space after the scheme if nothing follows it.
    match header.split_once(' ').unwrap_or((header, "")) {
        (scheme, token) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(Credentials::Token(token.trim().into()))
        }
        (scheme, encoded) if scheme.eq_ignore_ascii_case("basic") => STANDARD
            .decode(encoded.trim())
            .map(Credentials::Password)
            .map_err(|_| AuthError::MalformedHeader),
        _ => Err(AuthError::MalformedHeader),
    }
}
