//! A client's token and TLS settings.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use pelton_text as text;
use pelton_tls as tls;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use crate::address::Address;
use crate::error::ClientError;

/// The files that [`Security`] is read from.
#[derive(Clone, Default)]
pub struct SecurityFiles {
    /// A file with one token.
    pub token: Option<PathBuf>,
    /// Trusted certificates in PEM, in place of the host's.
    pub tls_ca: Option<PathBuf>,
    /// A client certificate chain and its private key, in PEM.
    pub tls_identity: Option<(PathBuf, PathBuf)>,
}

/// Omits the paths, since users also give a credential in place of one.
impl fmt::Debug for SecurityFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecurityFiles").finish_non_exhaustive()
    }
}

/// Credentials and trusted certificates. The default has no credentials.
#[derive(Clone, Default)]
pub struct Security {
    token: Option<String>,
    roots: Option<RootCertStore>,
    identity: Option<Arc<CertifiedKey>>,
    /// Built on first use, because reading the host's certificates takes milliseconds.
    tls: Arc<OnceLock<Arc<ClientConfig>>>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

impl Security {
    /// Reads and checks the files.
    ///
    /// # Errors
    /// If one is unreadable or has other content.
    pub fn read(files: &SecurityFiles) -> Result<Security, ClientError> {
        let identity = files.tls_identity.as_ref();
        Ok(Security {
            token: files.token.as_deref().map(read_token).transpose()?,
            roots: files.tls_ca.as_deref().map(read_roots).transpose()?,
            identity: identity
                .map(|(chain, key)| read_identity(chain, key))
                .transpose()?,
            tls: Arc::default(),
        })
    }

    /// Returns the token, which is empty if its file is.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Returns the name of the authentication method and its data.
    pub(crate) fn authentication(&self) -> Option<(&'static str, &[u8])> {
        let token = self.token().map(|token| ("token", token.as_bytes()));
        token.or(self.identity.as_ref().map(|_| ("tls", &[][..])))
    }

    /// Returns what a TLS connection to `address` needs, or `None` for a plain address.
    pub(crate) fn tls(
        &self,
        address: &Address,
    ) -> Result<Option<(Arc<ClientConfig>, ServerName<'static>)>, ClientError> {
        if !address.is_tls() {
            return Ok(None);
        }
        let name = ServerName::try_from(address.socket().0.to_owned());
        let name = name.map_err(|error| ClientError::connection(address, error))?;
        let config = self.tls.get_or_init(|| {
            let builder = tls::client_config(self.roots.clone());
            Arc::new(match self.identity.clone() {
                Some(key) => {
                    builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
                }
                None => builder.with_no_client_auth(),
            })
        });
        Ok(Some((Arc::clone(config), name)))
    }
}

fn read_token(path: &Path) -> Result<String, ClientError> {
    let fail = file_error("token", path, "give --token a file with one token");
    let text = text::read(path).map_err(|error| fail(error.to_string()))?;
    let mut token = "";
    let lines = text.lines().map(str::trim).zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.is_empty()) {
        if !token.is_empty() || !line.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(fail(format!("unexpected text on line {number}")));
        }
        token = line;
    }
    Ok(token.to_owned())
}

fn read_roots(path: &Path) -> Result<RootCertStore, ClientError> {
    let fail = file_error("certificates", path, "give --tls-ca a PEM file");
    tls::read_roots(path).map_err(|error| fail(error.to_string()))
}

fn read_identity(chain: &Path, key: &Path) -> Result<Arc<CertifiedKey>, ClientError> {
    let fail = file_error("certificate", chain, "give --tls-cert a PEM file");
    let chain = tls::read_certificates(chain).map_err(|error| fail(error.to_string()))?;
    let remedy = "give --tls-key the unencrypted key of --tls-cert, in PEM";
    let fail = file_error("private key", key, remedy);
    let key = tls::read_private_key(key).map_err(|error| fail(error.to_string()))?;
    let certified = CertifiedKey::from_der(chain, key, &tls::provider());
    certified
        .map(Arc::new)
        .map_err(|error| fail(error.to_string()))
}

fn file_error(
    what: &'static str,
    path: &Path,
    remedy: &'static str,
) -> impl Fn(String) -> ClientError {
    move |why| {
        let (path, why) = match text::shown_path(path) {
            Some(path) => (path.into(), why),
            None => (text::REDACTED.into(), text::HIDDEN_PATH.to_owned()),
        };
        ClientError::File {
            what,
            path,
            why,
            remedy,
        }
    }
}
