//! `pelton token`: creates signing secrets and tokens.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use pelton_server::{NewToken, read_secret};
use pelton_shard::Clock;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::args::TokenCommand;
use crate::outcome::{CliError, print};

/// The digest size of HS256.
const SECRET_BYTES: usize = 32;

pub(crate) fn run(command: &TokenCommand) -> Result<(), CliError> {
    match command {
        TokenCommand::Secret { file } => create_secret(file).map_err(|error| {
            let file = file.display();
            CliError::Failed(format!(
                "writing a secret to {file} failed: {error}; specify a file that does not exist yet"
            ))
        }),
        TokenCommand::Create {
            secret,
            role,
            seconds,
            audience,
            issuer,
        } => {
            let secret = read_secret(secret).map_err(CliError::failed)?;
            // Rounded up, so that the token is valid for at least the requested time.
            let now_s = Clock::new().wall_ms().div_ceil(1_000);
            let exp = seconds.map(|seconds| now_s.saturating_add(seconds));
            let token = NewToken {
                exp,
                sub: role,
                aud: audience.as_deref(),
                iss: issuer.as_deref(),
            };
            print(&(token.sign(&secret).map_err(CliError::failed)? + "\n"))
        }
    }
}

/// Never overwrites a secret, which would invalidate its tokens.
fn create_secret(path: &Path) -> io::Result<()> {
    let mut secret = [0; SECRET_BYTES];
    let random = SystemRandom::new().fill(&mut secret);
    random.map_err(|_| io::Error::other("the system random number generator failed"))?;
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(&secret)
}
