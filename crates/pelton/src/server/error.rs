//! The errors of a server. The engine is not affected by them.

use std::io;

use pelton_server::{ConfigError, StartError};

use crate::error::{Error, ErrorKind};

/// Returns the error for options of the builder that do not fit together.
pub(super) fn options(why: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Invalid, format!("invalid server options: {why}"))
}

pub(super) fn listen(address: impl std::fmt::Display, cause: io::Error) -> Error {
    let text = format!("cannot listen on {address}: {cause}");
    Error::new(ErrorKind::Io, text).caused_by(cause)
}

pub(super) fn security(error: &ConfigError) -> Error {
    match error {
        ConfigError::NoSuperuser => {
            options("with authentication, no role could grant permissions; set superuser_roles")
        }
        ConfigError::AnonymousWithoutAuthentication => {
            options("anonymous_role needs token_secret, token_public_key or password_file")
        }
        ConfigError::NoTokenKey => options("token_audience needs token_secret or token_public_key"),
        ConfigError::PublicAddress(address) => options(format_args!(
            "other hosts could reach {address} with full access; set token_secret, \
             token_public_key or password_file, or allow that with no_authentication"
        )),
        ConfigError::AuthenticationOnAndOff => {
            options("no_authentication excludes token_secret, token_public_key and password_file")
        }
        _ => Error::new(ErrorKind::Invalid, error.to_string()),
    }
}

pub(super) fn start(error: StartError) -> Error {
    match error {
        StartError::Security(error) => security(&error),
        StartError::Listen { address, source } | StartError::ListenAdmin { address, source } => {
            listen(address, source)
        }
        StartError::Advertised(error) => options(error),
        StartError::Catalog(cause) => catalog(cause),
        other => Error::new(ErrorKind::Io, format!("cannot start the server: {other}")),
    }
}

fn catalog(cause: io::Error) -> Error {
    let remedy = match cause.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound => {
            "; restore it from a copy, or run `pelton log repair` and set those again"
        }
        _ => "",
    };
    let text =
        format!("cannot open server.redb (partitions, rights, policies, schemas): {cause}{remedy}");
    Error::new(ErrorKind::Io, text).caused_by(cause)
}
