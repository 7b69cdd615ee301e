//! Credentials and TLS for connections to NATS.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_nats::{ConnectOptions, ServerAddr};
use pelton_shard::{log, text};
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, SignatureScheme};

use crate::error::{Error, Result};
use crate::options::Options;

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
        let added = text::read_armored(path).and_then(|it| connect.credentials(&it));
        connect = added.map_err(|it| unusable(path, it))?;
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

#[expect(deprecated, reason = "the recommended provider needs CMake to build")]
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn tls_config(options: &Options) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    match &options.tls_ca {
        Some(path) => {
            for certificate in read_pem(path, "certificate")? {
                roots.add(certificate).map_err(|it| unusable(path, it))?;
            }
        }
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    let builder = ClientConfig::builder_with_provider(provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports them")
        .with_root_certificates(roots);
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
        let chain = read_pem(&self.chain, "certificate")?;
        let key = read_pem(&self.key, "unencrypted private key")?.swap_remove(0);
        CertifiedKey::from_der(chain, key, &provider()).map_err(|it| {
            unusable(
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

/// Returns at least one item.
fn read_pem<T: PemObject>(path: &Path, expected: &str) -> Result<Vec<T>> {
    let text = text::read_armored(path).map_err(|it| unusable(path, it))?;
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, pem::Error>>() {
        Ok(items) if items.is_empty() => Err(unusable(
            path,
            format_args!("it has no {expected} in PEM format"),
        )),
        Ok(items) => Ok(items),
        // The parser's message quotes the file, which can be a key.
        Err(_) => Err(unusable(path, "a PEM section is malformed or incomplete")),
    }
}

fn unusable(path: &Path, cause: impl Display) -> Error {
    Error::Options(format!("cannot use {}: {cause}", path.display()))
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
