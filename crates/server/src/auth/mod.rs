//! TLS, authentication and authorization, shared by the Pulsar protocol and the admin interface.
//!
//! If no authentication method is configured, every client is a superuser.

mod apr1;
mod authenticator;
mod credentials;
mod error;
mod failures;
mod files;
mod jwt_provider;
mod passwords;
mod right;
mod tls;
mod token;
mod x509;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use pelton_shard::text::{REDACTED, shown_path};
use pelton_shard::{Clock, ReplyFrom};
use rustls::ServerConfig;

pub(crate) use credentials::{AuthResult, Credentials, Principal};
pub(crate) use error::AuthError;
pub use error::{ConfigError, FileError};
pub(crate) use failures::Failures;
pub(crate) use right::Right;
pub(crate) use tls::{explain_tls_error, log_refused_certificate};
pub use token::{NewToken, read_secret};
pub(crate) use x509::common_name;

use authenticator::{Authenticator, Methods};

/// Matches every authenticated role in the list of superusers.
const ANY_ROLE: &str = "*";

/// TLS and access control settings. The default enables neither TLS nor authentication.
#[derive(Clone, Default)]
pub struct SecurityOptions {
    /// The server's certificate chain, PEM.
    pub tls_cert: Option<PathBuf>,
    /// The server's private key, PEM.
    pub tls_key: Option<PathBuf>,
    /// CA certificates, PEM. If set, TLS requires a client certificate, whose common name is the role.
    pub tls_client_ca: Option<PathBuf>,
    /// The HMAC secret that verifies tokens, as raw bytes.
    pub token_secret: Option<PathBuf>,
    /// The public key that verifies tokens, PEM or DER.
    pub token_public_key: Option<PathBuf>,
    /// The value that a token's `aud` claim must contain. Without one, a token must have no such claim.
    pub token_audience: Option<String>,
    /// If set, a token's `iss` claim must be this value.
    pub token_issuer: Option<String>,
    /// Lines of `user:hash`. The user name is the role.
    pub password_file: Option<PathBuf>,
    /// The role of clients that present no credentials. Without one, they are refused.
    pub anonymous_role: Option<String>,
    /// Roles with every permission; `*` matches any role but the anonymous one.
    pub superuser_roles: Vec<String>,
    /// Additional names of the admin interface, as `host` or `host:port`; `*` allows any host.
    pub allowed_hosts: Vec<String>,
    /// Allows addresses other than loopback although clients do not authenticate.
    pub no_authentication: bool,
}

/// Hides a secret that was given in place of its path.
impl fmt::Debug for SecurityOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |path: &Option<PathBuf>| {
            path.as_deref()
                .map(|it| shown_path(it).unwrap_or_else(|| REDACTED.to_owned()))
        };
        f.debug_struct("SecurityOptions")
            .field("tls_cert", &shown(&self.tls_cert))
            .field("tls_key", &shown(&self.tls_key))
            .field("tls_client_ca", &shown(&self.tls_client_ca))
            .field("token_secret", &shown(&self.token_secret))
            .field("token_public_key", &shown(&self.token_public_key))
            .field("password_file", &shown(&self.password_file))
            .field("token_audience", &self.token_audience)
            .field("token_issuer", &self.token_issuer)
            .field("anonymous_role", &self.anonymous_role)
            .field("superuser_roles", &self.superuser_roles)
            .field("allowed_hosts", &self.allowed_hosts)
            .field("no_authentication", &self.no_authentication)
            .finish()
    }
}

/// The loaded security configuration.
#[derive(Debug)]
pub(crate) struct Security {
    options: SecurityOptions,
    tls: Option<ArcSwap<ServerConfig>>,
    /// `None` if authentication is disabled.
    authenticator: Option<Authenticator>,
}

impl Security {
    /// Loads the configured files and starts the authentication thread, if one is needed.
    pub(crate) fn start(options: SecurityOptions, clock: Clock) -> Result<Security, ConfigError> {
        let tls = tls::server_config(&options)?;
        let authenticator = match Methods::load(&options)? {
            Some(_) if options.no_authentication => {
                return Err(ConfigError::AuthenticationOnAndOff);
            }
            Some(_) if options.superuser_roles.is_empty() => return Err(ConfigError::NoSuperuser),
            Some(methods) => {
                Some(Authenticator::start(methods, clock).map_err(ConfigError::Thread)?)
            }
            None if options.anonymous_role.is_some() => {
                return Err(ConfigError::AnonymousWithoutAuthentication);
            }
            None if !options.superuser_roles.is_empty() => {
                pelton_shard::log!(
                    WARN,
                    "option_ignored",
                    "the superuser roles have no effect, because without authentication every client \
                     has every right; set a token key or a password file"
                );
                None
            }
            None => None,
        };
        Ok(Security {
            tls: tls.map(ArcSwap::from_pointee),
            authenticator,
            options,
        })
    }

    /// Reloads the files without affecting open connections. On error nothing changes.
    pub(crate) fn reload(&self) -> Result<(), ConfigError> {
        let tls = tls::server_config(&self.options)?;
        let methods = Methods::load(&self.options)?;
        if let (Some(current), Some(new)) = (&self.tls, tls) {
            current.store(Arc::new(new));
        }
        if let (Some(authenticator), Some(methods)) = (&self.authenticator, methods) {
            authenticator.reload(methods);
        }
        Ok(())
    }

    pub(crate) fn options(&self) -> &SecurityOptions {
        &self.options
    }

    /// The configuration for a new connection, or `None` if TLS is disabled.
    pub(crate) fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.tls.as_ref().map(ArcSwap::load_full)
    }

    pub(crate) fn requires_auth(&self) -> bool {
        self.authenticator.is_some()
    }

    /// Refuses a listen address at which other hosts would have full access, unless that was asked for.
    pub(crate) fn check_address(&self, address: SocketAddr) -> Result<(), ConfigError> {
        let is_local = address.ip().to_canonical().is_loopback();
        match is_local || self.requires_auth() || self.options.no_authentication {
            true => Ok(()),
            false => Err(ConfigError::PublicAddress(address)),
        }
    }

    /// Returns `true` if a client without credentials is served.
    pub(crate) fn admits_anyone(&self) -> bool {
        !self.requires_auth() || self.options.anonymous_role.is_some()
    }

    pub(crate) fn accepts_passwords(&self) -> bool {
        self.options.password_file.is_some()
    }

    /// Queues credentials for verification. Returns `None` if authentication is disabled.
    pub(crate) fn authenticate(&self, credentials: Credentials) -> Option<ReplyFrom<AuthResult>> {
        Some(self.authenticator.as_ref()?.authenticate(credentials))
    }

    pub(crate) fn is_superuser(&self, principal: Option<&Principal>) -> bool {
        let mut roles = self.options.superuser_roles.iter();
        !self.requires_auth()
            || principal.is_some_and(|principal| {
                let is_anonymous = self.options.anonymous_role.as_ref() == Some(&principal.role);
                roles.any(|role| (role == ANY_ROLE && !is_anonymous) || *role == principal.role)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_a_secret_in_place_of_its_path() {
        let options = SecurityOptions {
            token_secret: Some("00ff17c2".into()),
            ..SecurityOptions::default()
        };
        let error = Security::start(options.clone(), Clock::new()).unwrap_err();
        let text = format!("{options:?} {error:?}");
        assert!(
            text.contains("token secret") && !text.contains("00ff"),
            "{text}"
        );
    }
}
