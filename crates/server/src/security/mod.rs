//! Who somebody is, and what he may do: TLS, credentials, rights.
//!
//! The same for clients of the protocol and for the admin interface. Whoever the configuration gives no
//! way to prove a role with is asked for none, and may do everything. Source: wire spec 7.

mod der;
mod passwords;
mod prover;
mod rights;
mod tls;
mod token;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use pelton_shard::{Clock, ReplyFrom};
use rustls::ServerConfig;

pub(crate) use prover::{AuthError, AuthResult, Credentials, Principal};
pub(crate) use rights::{Right, Rights};
pub(crate) use tls::common_name;
pub(crate) use token::{read_secret, signed_token};

use prover::{Keys, Prover};

/// Among the superusers: whoever proves any role.
const ANYBODY: &str = "*";

/// Files that say who may come in, and how; all may be missing.
#[derive(Clone, Debug, Default)]
pub struct SecurityOptions {
    /// The server's certificate and those up to its authority, PEM.
    pub tls_cert: Option<PathBuf>,
    /// The private key of that certificate, PEM.
    pub tls_key: Option<PathBuf>,
    /// Authorities of clients' certificates, PEM: then TLS asks for one, and its common name is a role.
    pub tls_client_ca: Option<PathBuf>,
    /// What tokens are signed with, byte by byte.
    pub token_secret: Option<PathBuf>,
    /// The public half of what tokens are signed with, PEM or DER.
    pub token_public_key: Option<PathBuf>,
    /// Lines of `user:hash`; a user is a role.
    pub password_file: Option<PathBuf>,
    /// Roles that may do everything; `*` is every role.
    pub superuser_roles: Vec<String>,
}

/// What of it is in force.
#[derive(Debug)]
pub(crate) struct Security {
    options: SecurityOptions,
    tls: Option<ArcSwap<ServerConfig>>,
    /// Nobody is asked who he is without one.
    prover: Option<Prover>,
}

impl Security {
    /// Reads the files.
    ///
    /// # Errors
    /// One line: which file cannot be used and why, or what is missing.
    pub(crate) fn start(options: SecurityOptions, clock: Clock) -> Result<Security, String> {
        let tls = tls::configured(&options)?;
        let keys = Keys::read(&options)?;
        if keys.is_some() && options.superuser_roles.is_empty() {
            return Err("clients are to prove who they are, and nobody could give them a right: name who may do everything with --superuser-roles, or * for all of them".into());
        }
        let prover = keys.map(|keys| Prover::start(keys, clock)).transpose();
        Ok(Security {
            tls: tls.map(ArcSwap::from_pointee),
            prover: prover.map_err(|error| format!("starting a thread failed: {error}"))?,
            options,
        })
    }

    /// Reads the files again. What is connected stays.
    ///
    /// # Errors
    /// As for [`Security::start`]; then everything is as it was.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let tls = tls::configured(&self.options)?;
        let keys = Keys::read(&self.options)?;
        if let (Some(old), Some(new)) = (&self.tls, tls) {
            old.store(Arc::new(new));
        }
        if let (Some(prover), Some(keys)) = (&self.prover, keys) {
            prover.replace(keys);
        }
        Ok(())
    }

    /// For a connection that begins; `None` if there is no certificate.
    pub(crate) fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.tls.as_ref().map(ArcSwap::load_full)
    }

    /// Whether clients have to prove who they are.
    pub(crate) fn requires_auth(&self) -> bool {
        self.prover.is_some()
    }

    /// Whether passwords are among what proves a role.
    pub(crate) fn accepts_passwords(&self) -> bool {
        self.options.password_file.is_some()
    }

    /// Has a proof checked; `None` if nobody is asked for one.
    pub(crate) fn authenticate(&self, proof: Credentials) -> Option<ReplyFrom<AuthResult>> {
        self.prover.as_ref().map(|prover| prover.prove(proof))
    }

    /// Whether somebody may do everything.
    pub(crate) fn is_superuser(&self, who: Option<&Principal>) -> bool {
        let named = |role: &str| self.options.superuser_roles.iter().any(|one| one == role);
        !self.requires_auth() || who.is_some_and(|who| named(ANYBODY) || named(&who.role))
    }
}

/// A file of the configuration, whole.
fn read(path: &Path, what: &str) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| {
        let path = path.display();
        format!("reading the {what} {path} failed: {error}; name a file that can be read")
    })
}
