//! Credentials and TLS for connections to NATS.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_nats::{ConnectOptions, ServerAddr};
use pelton_shard::log;
use pelton_text as text;
use pelton_tls as tls;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use crate::error::{Error, Result};
use crate::options::Options;

pub(crate) fn parse_servers(options: &Options) -> Result<Vec<ServerAddr>> {
    let servers = options.servers.iter().enumerate().map(|(index, url)| {
        // An unescaped `/`, `?` or `#` in a password makes its start the host, which errors name.
        let has_its_credentials = |server: &ServerAddr| {
            !url.contains('@') || server.username().or(server.password()).is_some()
        };
        let server = url.parse().ok().filter(has_its_credentials);
        // The URL is not quoted, because it can hold a password.
        server.ok_or_else(|| {
            Error::Options(format!(
                "NATS URL {} is not of the form nats://HOST:PORT or tls://HOST:PORT; a user and \
                 password before the host must be percent-encoded",
                index + 1
            ))
        })
    });
    servers.collect()
}

/// The client logs the addresses that it is given, to the subscriber of a program that embeds a node.
pub(crate) fn without_credentials(server: ServerAddr) -> ServerAddr {
    let mut url = server.into_inner();
    // These fail only for a URL that cannot have any.
    let _ = (url.set_password(None), url.set_username(""));
    ServerAddr::from_url(url).expect("its scheme has not changed")
}

/// Adds the credentials and TLS settings of `options`.
pub(crate) fn secure(
    mut connect: ConnectOptions,
    options: &Options,
    servers: &[ServerAddr],
) -> Result<ConnectOptions> {
    // The credentials go to every server, so TLS for one must hold for all.
    connect = connect.require_tls(servers.iter().any(ServerAddr::tls_required));
    if let Some((user, server)) = servers.iter().find_map(|it| Some((it.username()?, it))) {
        let decode = |text| {
            percent_encoding::percent_decode_str(text)
                .decode_utf8_lossy()
                .into_owned()
        };
        connect = match server.password() {
            Some(password) => connect.user_and_password(decode(user), decode(password)),
            None => connect.token(decode(user)),
        };
    }
    if let Some(path) = &options.credentials {
        let added =
            std::fs::read(path).and_then(|it| connect.credentials(&text::decode_armored(&it)));
        connect = added.map_err(|it| unusable("credentials", path, it))?;
    }
    if options.tls_ca.is_some() || options.tls_identity.is_some() {
        connect = connect
            .tls_client_config(tls_config(options)?)
            .require_tls(true);
    }
    Ok(connect)
}

/// Says which credentials NATS has refused, since it gives no reason.
pub(crate) fn refusal_hint(options: &Options) -> String {
    match &options.credentials {
        Some(path) => format!(
            "check that the user in {} is trusted and has not expired",
            path.display()
        ),
        None => "check the user and password in the URLs, or give a credentials file".to_owned(),
    }
}

fn tls_config(options: &Options) -> Result<ClientConfig> {
    let read_roots =
        |path| tls::read_roots(path).map_err(|it| unusable("CA certificates", path, it));
    let builder = tls::client_config(options.tls_ca.as_deref().map(read_roots).transpose()?);
    let Some((chain, key)) = options.tls_identity.clone() else {
        return Ok(builder.with_no_client_auth());
    };
    let identity = Identity { chain, key };
    identity.read()?;
    Ok(builder.with_client_cert_resolver(Arc::new(identity)))
}

/// A client certificate that is read at each handshake, so that it can be renewed without a restart.
#[derive(Debug)]
struct Identity {
    chain: PathBuf,
    key: PathBuf,
}

impl Identity {
    fn read(&self) -> Result<CertifiedKey> {
        let chain = tls::read_certificates(&self.chain)
            .map_err(|it| unusable("client certificate", &self.chain, it))?;
        let key = tls::read_private_key(&self.key)
            .map_err(|it| unusable("private key", &self.key, it))?;
        CertifiedKey::from_der(chain, key, &tls::provider()).map_err(|it| {
            unusable(
                "private key",
                &self.key,
                format_args!("it is not a key of {}: {it}", self.chain.display()),
            )
        })
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let identity = self
            .read()
            .inspect_err(|error| log!(WARN, "nats_connection", "{error}"));
        identity.ok().map(Arc::new)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// `what` is the expected content of the file, which stands for a path that cannot be shown.
fn unusable(what: &str, path: &Path, cause: impl Display) -> Error {
    Error::Options(match text::shown_path(path) {
        Some(path) => format!("cannot use {path}: {cause}"),
        None => format!("cannot use the NATS {what}: {}", text::HIDDEN_PATH),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tls_url_requires_tls_of_all_servers() {
        for (first, is_required) in [("tls://user:secret@a", true), ("nats://a", false)] {
            let servers = [first, "nats://b"].map(|it| it.parse().unwrap());
            let connect = secure(ConnectOptions::new(), &Options::default(), &servers).unwrap();
            let setting = format!("\"tls_required\": {is_required}");
            assert!(format!("{connect:?}").contains(&setting), "{connect:?}");
        }
    }

    #[test]
    fn a_secret_in_place_of_its_path_is_not_shown() {
        let seed = || Some(PathBuf::from("SUAHUNTER2"));
        for options in [
            Options {
                credentials: seed(),
                ..Options::default()
            },
            Options {
                tls_ca: seed(),
                ..Options::default()
            },
            Options {
                tls_identity: seed().zip(seed()),
                ..Options::default()
            },
        ] {
            let error = secure(ConnectOptions::new(), &options, &[])
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("no such file") && !error.contains("HUNTER2"),
                "{error}"
            );
        }
    }

    #[test]
    fn each_handshake_uses_the_current_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let [chain, key] = ["chain", "key"].map(|it| dir.path().join(it));
        let identity = Identity { chain, key };
        for _ in 0..2 {
            let renewed = rcgen::generate_simple_self_signed([]).unwrap();
            std::fs::write(&identity.chain, renewed.cert.pem()).unwrap();
            std::fs::write(&identity.key, renewed.signing_key.serialize_pem()).unwrap();
            assert_eq!(
                identity.resolve(&[], &[]).unwrap().cert,
                [renewed.cert.der().clone()]
            );
        }
    }
}
