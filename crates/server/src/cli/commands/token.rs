//! `pelton token`: makes what clients prove their role with.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use pelton_shard::Clock;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::auth::{NewToken, read_secret};
use crate::cli::args::TokenCommand;
use crate::cli::outcome::{Failure, print};

/// As many as the digest of HS256 has.
const SECRET_BYTES: usize = 32;

pub(crate) fn run(asked: &TokenCommand) -> Result<(), Failure> {
    match asked {
        TokenCommand::Secret { file } => make_secret(file).map_err(|error| {
            let file = file.display();
            Failure::Error(format!(
                "writing a secret to {file} failed: {error}; name a file that is not there yet"
            ))
        }),
        TokenCommand::Create {
            secret,
            role,
            seconds,
            audience,
            issuer,
        } => {
            let secret = read_secret(secret).map_err(Failure::error)?;
            // Rounded up: it holds for no less than was asked for.
            let now_s = Clock::new().wall_ms().div_ceil(1_000);
            let exp = seconds.map(|seconds| now_s.saturating_add(seconds));
            let token = NewToken {
                exp,
                sub: role,
                aud: audience.as_deref(),
                iss: issuer.as_deref(),
            };
            print(&(token.sign(&secret).map_err(Failure::error)? + "\n"))
        }
    }
}

/// Never over an old one: its tokens would be worth nothing.
fn make_secret(path: &Path) -> io::Result<()> {
    let mut secret = [0; SECRET_BYTES];
    let random = SystemRandom::new().fill(&mut secret);
    random.map_err(|_| io::Error::other("the kernel gives no random bytes"))?;
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(&secret)
}
