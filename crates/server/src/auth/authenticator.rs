//! Verifies credentials on a dedicated thread, because hashing a password would stall a shard for
//! tens of milliseconds.

use std::collections::BTreeSet;
use std::io;

use crossbeam_channel::{Receiver, Sender, unbounded};
use pelton_shard::{Clock, ReplyFrom, ReplyTo, reply, spawn_named};
use ring::hmac;
use ring::rand::SystemRandom;

use super::SecurityOptions;
use super::credentials::{AuthResult, Credentials, Principal};
use super::error::{AuthError, ConfigError};
use super::passwords::Passwords;
use super::token::TokenVerifier;

const CACHED_PASSWORDS_MAX: usize = 10_000;

/// The configured authentication methods.
pub(super) struct Methods {
    tokens: TokenVerifier,
    passwords: Passwords,
    certificates: bool,
    anonymous_role: Option<String>,
}

impl Methods {
    /// Returns `None` if no method is configured.
    pub(super) fn load(options: &SecurityOptions) -> Result<Option<Methods>, ConfigError> {
        let tokens = TokenVerifier::load(options)?;
        let passwords = match &options.password_file {
            Some(path) => Passwords::load(path)?,
            None => Passwords::default(),
        };
        let certificates = options.tls_client_ca.is_some();
        let enabled = certificates || options.password_file.is_some() || tokens.has_keys();
        Ok(enabled.then_some(Methods {
            tokens,
            passwords,
            certificates,
            anonymous_role: options.anonymous_role.clone(),
        }))
    }
}

/// A non-blocking handle to the authentication thread.
#[derive(Debug)]
pub(super) struct Authenticator(Sender<Request>);

enum Request {
    Authenticate(Credentials, ReplyTo<AuthResult>),
    Reload(Methods),
}

impl Authenticator {
    pub(super) fn start(methods: Methods, clock: Clock) -> io::Result<Authenticator> {
        let (sender, requests) = unbounded();
        let cache_key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new())
            .map_err(|_| io::Error::other("the system random number generator failed"))?;
        let mut worker = Worker {
            methods,
            clock,
            cache_key,
            cache: BTreeSet::new(),
        };
        spawn_named("pelton-auth", move || worker.run(&requests))?;
        Ok(Authenticator(sender))
    }

    pub(super) fn authenticate(&self, credentials: Credentials) -> ReplyFrom<AuthResult> {
        let (to, from) = reply();
        // If the thread has exited, `to` is dropped and the caller sees a closed channel.
        let _ = self.0.send(Request::Authenticate(credentials, to));
        from
    }

    pub(super) fn reload(&self, methods: Methods) {
        let _ = self.0.send(Request::Reload(methods));
    }
}

struct Worker {
    methods: Methods,
    clock: Clock,
    /// Random for each process.
    cache_key: hmac::Key,
    /// HMACs of verified `user:password` pairs. Clients open many connections and the status page
    /// polls every second, so each pair is hashed only once.
    cache: BTreeSet<Vec<u8>>,
}

impl Worker {
    fn run(&mut self, requests: &Receiver<Request>) {
        for request in requests {
            match request {
                Request::Authenticate(credentials, to) => to.send(self.authenticate(credentials)),
                Request::Reload(methods) => {
                    self.methods = methods;
                    self.cache.clear();
                }
            }
        }
    }

    fn authenticate(&mut self, credentials: Credentials) -> AuthResult {
        let role = match credentials {
            Credentials::Anonymous => {
                let role = self.methods.anonymous_role.clone();
                role.ok_or(AuthError::MissingCredentials)?
            }
            Credentials::Token(token) => {
                return self.methods.tokens.verify(&token, self.clock.wall_ms());
            }
            Credentials::Password(pair) => self
                .verify_password(&pair)
                .ok_or(AuthError::WrongPassword)?,
            Credentials::Certificate(name) if self.methods.certificates => name,
            Credentials::Certificate(_) => return Err(AuthError::CertificatesDisabled),
        };
        Ok(Principal {
            role,
            expires_ms: None,
        })
    }

    /// Returns the user of a correct `user:password` pair.
    fn verify_password(&mut self, pair: &[u8]) -> Option<String> {
        let (user, password) = str::from_utf8(pair).ok()?.split_once(':')?;
        let tag = hmac::sign(&self.cache_key, pair).as_ref().to_vec();
        if !self.cache.contains(&tag) {
            if !self.methods.passwords.verify(user, password) {
                return None;
            }
            if self.cache.len() >= CACHED_PASSWORDS_MAX {
                self.cache.clear();
            }
            self.cache.insert(tag);
        }
        Some(user.to_owned())
    }
}
