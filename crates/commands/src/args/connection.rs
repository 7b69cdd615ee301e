//! The flags that say how to reach a server.

use std::env;
use std::path::PathBuf;

use pelton_client::{Address, Admin, Client, Security, SecurityFiles};
use pelton_load::text::argument_without_secrets;

use crate::outcome::{CliError, warn};

const ADMIN_URL: &str = "http://127.0.0.1:8080";

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Security")]
pub(crate) struct SecurityArgs {
    /// Token file, for a server that requires authentication
    #[arg(
        long,
        value_name = "FILE",
        env = "PELTON_TOKEN_FILE",
        hide_env_values = true
    )]
    token: Option<PathBuf>,

    /// Certificates to trust, PEM (default: the host's)
    #[arg(
        long,
        value_name = "FILE",
        env = "PELTON_TLS_CA",
        hide_env_values = true
    )]
    tls_ca: Option<PathBuf>,

    /// Client certificate chain, PEM
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,

    /// Private key of the client certificate, PEM
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
}

impl SecurityArgs {
    /// Returns whether a flag names a file. The variables of the environment apply to every
    /// command, so they do not count.
    pub(super) fn has_flags(&self) -> bool {
        let is_flag = |path: &Option<PathBuf>, variable| {
            path.as_ref()
                .is_some_and(|it| env::var_os(variable).as_deref() != Some(it.as_os_str()))
        };
        let has_identity = self.tls_cert.is_some() || self.tls_key.is_some();
        is_flag(&self.token, "PELTON_TOKEN_FILE")
            || is_flag(&self.tls_ca, "PELTON_TLS_CA")
            || has_identity
    }

    pub(crate) fn read(&self) -> Result<Security, CliError> {
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            return Err(CliError::Usage(
                "--tls-cert and --tls-key go together; give both".into(),
            ));
        }
        let security = Security::read(&SecurityFiles {
            token: self.token.clone(),
            tls_ca: self.tls_ca.clone(),
            tls_identity: self.tls_cert.clone().zip(self.tls_key.clone()),
        });
        let security = security.map_err(CliError::failed)?;
        // Not an error: a server without authentication needs no token.
        if let (Some(""), Some(path)) = (security.token(), &self.token) {
            warn(&format!("the token file {} is empty", path.display()));
        }
        Ok(security)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct AdminArgs {
    /// Address of the admin interface, http:// or https://
    #[arg(
        long,
        value_name = "URL",
        env = "PELTON_ADMIN_URL",
        hide_env_values = true,
        default_value = ADMIN_URL
    )]
    url: String,

    #[command(flatten)]
    security: SecurityArgs,
}

impl AdminArgs {
    /// Returns whether a flag says which server to ask, or how.
    pub(crate) fn has_flags(&self) -> bool {
        let usual = env::var("PELTON_ADMIN_URL");
        self.url != usual.as_deref().unwrap_or(ADMIN_URL) || self.security.has_flags()
    }

    pub(crate) fn client(&self) -> Result<Admin, CliError> {
        let security = self.security.read()?;
        let address = Address::http(&self.url).map_err(|why| {
            CliError::Failed(format!("request to {} failed: {why}; set --url to the http:// address that `pelton serve` prints", argument_without_secrets(&self.url)))
        });
        Ok(Admin::new(address?, security))
    }
}

/// The flags of a command that also works with a program that embeds the library.
#[derive(Debug, clap::Args)]
pub(crate) struct SourceArgs {
    /// Data directory or control socket of a program that embeds Pelton, in place of a server
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PulsarArgs {
    /// Address of the server, pulsar:// or pulsar+ssl://
    #[arg(long, value_name = "URL", env = "PELTON_URL", hide_env_values = true, default_value = "pulsar://127.0.0.1:6650", value_parser = Address::pulsar)]
    url: Address,

    #[command(flatten)]
    security: SecurityArgs,
}

impl PulsarArgs {
    pub(crate) fn connect(&self) -> Result<Client, CliError> {
        Ok(Client::connect(self.url.clone(), self.security.read()?, 1)?)
    }
}
