//! `pelton token`: secrets and tokens for clients of a server.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;

use super::values::whole_seconds;

/// A token names a role and is signed with a secret that the server has: pelton serve --token-secret FILE.
#[derive(Debug, clap::Args)]
pub(crate) struct Token {
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TokenCommand {
    /// Writes a random secret to a new file that only its owner can read
    Secret {
        /// File to create
        file: PathBuf,
    },
    /// Prints a token
    Create {
        /// Secret file
        #[arg(long, value_name = "FILE")]
        secret: PathBuf,
        /// Role that the token authenticates
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        role: String,
        /// Lifetime, in seconds or e.g. 30d (default: no expiry)
        #[arg(long, value_name = "S", value_parser = whole_seconds, allow_negative_numbers = true)]
        seconds: Option<u64>,
        /// The token's audience (aud), for a server with --token-audience
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        audience: Option<String>,
        /// The token's issuer (iss), for a server with --token-issuer
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        issuer: Option<String>,
    },
}
