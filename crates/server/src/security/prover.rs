//! Checks what people prove their roles with, on a thread of its own: a password takes tens of
//! milliseconds, which no shard has.

use std::collections::BTreeSet;
use std::io;

use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton_shard::{Clock, ReplyFrom, ReplyTo, reply, spawn_named};
use ring::hmac;
use ring::rand::SystemRandom;

use super::SecurityOptions;
use super::passwords::Passwords;
use super::token::{self, Key};

/// Passwords that are remembered as right.
const REMEMBERED_MAX: usize = 10_000;

/// Somebody who has proven a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Principal {
    pub(crate) role: String,
    /// Until then, unix milliseconds.
    pub(crate) expires_ms: Option<u64>,
}

/// What somebody shows for it.
pub(crate) enum Credentials {
    /// A JSON web token.
    Token(Vec<u8>),
    /// `user:password`.
    Password(Vec<u8>),
    /// The common name in a certificate that TLS has verified.
    Certificate(String),
}

/// Why credentials were rejected.
pub(crate) type AuthError = &'static str;

/// Who it is, or what is wrong with the proof.
pub(crate) type AuthResult = Result<Principal, &'static str>;

impl Credentials {
    /// By the name that the protocol has for the method.
    ///
    /// # Errors
    /// There is no such method, or no certificate for it.
    pub(crate) fn from_method(
        method: &str,
        data: &[u8],
        certificate: Option<String>,
    ) -> Result<Credentials, &'static str> {
        match method {
            "token" => Ok(Credentials::Token(data.to_owned())),
            "basic" => Ok(Credentials::Password(data.to_owned())),
            "tls" => certificate
                .map(Credentials::Certificate)
                .ok_or("no certificate with a common name came"),
            _ => {
                Err("the server wants to know who it is: use a token, a password or a certificate")
            }
        }
    }
}

/// Secrets stay out of logs.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Credentials::Token(_) => "Token",
            Credentials::Password(_) => "Password",
            Credentials::Certificate(_) => "Certificate",
        })
    }
}

/// What proofs are checked with.
pub(super) struct Keys {
    tokens: Vec<Key>,
    passwords: Passwords,
    certificates: bool,
}

impl Keys {
    /// `None` if the configuration names none.
    pub(super) fn read(options: &SecurityOptions) -> Result<Option<Keys>, String> {
        let secret = options
            .token_secret
            .as_deref()
            .map(token::read_secret)
            .transpose()?;
        let secret = secret.map(Key::Secret);
        let public = options
            .token_public_key
            .as_deref()
            .map(Key::public)
            .transpose()?;
        let passwords = options
            .password_file
            .as_deref()
            .map(Passwords::read)
            .transpose()?;
        let certificates = options.tls_client_ca.is_some();
        let tokens: Vec<Key> = secret.into_iter().chain(public).collect();
        let any = certificates || passwords.is_some() || !tokens.is_empty();
        Ok(any.then(|| Keys {
            tokens,
            passwords: passwords.unwrap_or_default(),
            certificates,
        }))
    }
}

/// The way to the thread. Never blocks.
#[derive(Debug)]
pub(super) struct Prover(Sender<Ask>);

enum Ask {
    Prove(Credentials, ReplyTo<AuthResult>),
    Replace(Keys),
}

impl Prover {
    pub(super) fn start(keys: Keys, clock: Clock) -> io::Result<Prover> {
        let (asks, asked) = unbounded();
        let mark = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        let mut checker = Checker {
            keys,
            clock,
            mark: mark.map_err(|_| io::Error::other("the kernel gives no random bytes"))?,
            remembered: BTreeSet::new(),
        };
        spawn_named("pelton-prover", move || checker.run(&asked))?;
        Ok(Prover(asks))
    }

    pub(super) fn prove(&self, proof: Credentials) -> ReplyFrom<AuthResult> {
        let (to, from) = reply();
        // A thread that is gone drops the end it would answer by.
        let _ = self.0.send(Ask::Prove(proof, to));
        from
    }

    pub(super) fn replace(&self, keys: Keys) {
        let _ = self.0.send(Ask::Replace(keys));
    }
}

struct Checker {
    keys: Keys,
    clock: Clock,
    /// Known to this process alone.
    mark: hmac::Key,
    /// Marks of passwords that were right: a client has many connections, and a page asks every second.
    remembered: BTreeSet<Vec<u8>>,
}

impl Checker {
    fn run(&mut self, asked: &Receiver<Ask>) {
        for ask in asked {
            match ask {
                Ask::Prove(proof, to) => to.send(self.check(proof)),
                Ask::Replace(keys) => {
                    self.keys = keys;
                    self.remembered.clear();
                }
            }
        }
    }

    fn check(&mut self, proof: Credentials) -> AuthResult {
        let role = match proof {
            Credentials::Token(token) => {
                return token::verified(&token, &self.keys.tokens, self.clock.wall_ms());
            }
            Credentials::Password(text) => self
                .user(&text)
                .ok_or("there is no such user, or the password is another")?,
            Credentials::Certificate(name) if self.keys.certificates => name,
            Credentials::Certificate(_) => {
                return Err("certificates of clients prove nothing here");
            }
        };
        let expires_ms = None;
        Ok(Principal { role, expires_ms })
    }

    fn user(&mut self, text: &[u8]) -> Option<String> {
        let mark = hmac::sign(&self.mark, text).as_ref().to_vec();
        if self.remembered.contains(&mark) {
            let (user, _) = str::from_utf8(text).ok()?.split_once(':')?;
            return Some(user.to_owned());
        }
        let user = self.keys.passwords.verified(text)?;
        if self.remembered.len() >= REMEMBERED_MAX {
            self.remembered.clear();
        }
        self.remembered.insert(mark);
        Some(user)
    }
}
