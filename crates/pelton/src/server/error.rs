//! The errors of a server.

use std::io;

use pelton_server::{ConfigError, StartError};

/// An error starting or reloading a [`Server`](super::Server). The engine is not affected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The options of the builder do not fit together.
    #[error("invalid server options: {0}")]
    Options(String),
    /// An address is invalid or cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    #[non_exhaustive]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// A certificate, key or password file is unusable.
    #[error("{0}")]
    Security(String),
    /// `server.redb` in the data directory is lost, damaged or cannot be written.
    #[error("cannot open server.redb (partitions, rights, policies, schemas): {0}{remedy}", remedy = catalog_remedy(.0))]
    Catalog(#[source] io::Error),
    /// A thread or a listener cannot be started.
    #[error("cannot start the server: {0}")]
    Start(#[source] io::Error),
    /// The engine already has a server, or its last one is still shutting down.
    #[error("the engine already has a server; give that one both ports, or shut it down first")]
    AlreadyServing,
    /// The engine has shut down.
    #[error("cannot start the server: the engine is closed")]
    EngineClosed,
    /// This thread runs a shard, so it cannot wait for one.
    #[error("cannot start the server on a thread that runs a shard; start it on another thread")]
    WouldBlock,
}

fn catalog_remedy(cause: &io::Error) -> &'static str {
    match cause.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound => {
            "; restore it from a copy, or run `pelton log repair` and set those again"
        }
        _ => "",
    }
}

impl ServerError {
    pub(super) fn security(error: &ConfigError) -> ServerError {
        match error {
            ConfigError::NoSuperuser => ServerError::Options(
                "with authentication, no role could grant permissions; set superuser_roles".into(),
            ),
            ConfigError::AnonymousWithoutAuthentication => ServerError::Options(
                "anonymous_role needs token_secret, token_public_key or password_file".into(),
            ),
            ConfigError::NoTokenKey => {
                ServerError::Options("token_audience needs token_secret or token_public_key".into())
            }
            ConfigError::PublicAddress(address) => ServerError::Options(format!(
                "other hosts could reach {address} with full access; set token_secret, \
                 token_public_key or password_file, or allow that with no_authentication"
            )),
            ConfigError::AuthenticationOnAndOff => ServerError::Options(
                "no_authentication excludes token_secret, token_public_key and password_file"
                    .into(),
            ),
            _ => ServerError::Security(error.to_string()),
        }
    }

    /// Not `From`, which would put an internal type into the public API.
    pub(super) fn start(error: StartError) -> ServerError {
        match error {
            StartError::Security(error) => ServerError::security(&error),
            StartError::Listen { address, source }
            | StartError::ListenAdmin { address, source } => {
                let address = address.to_string();
                ServerError::Listen { address, source }
            }
            StartError::Advertised(error) => ServerError::Options(error.to_string()),
            StartError::Catalog(source) => ServerError::Catalog(source),
            other => ServerError::Start(io::Error::other(other.to_string())),
        }
    }
}
