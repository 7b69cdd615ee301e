//! Runs the gateway's binary, and speaks to it as `docs/embedding/GATEWAY.md` describes.
#![expect(clippy::disallowed_types, reason = "the tests are blocking clients")]

mod clients;
mod harness;
mod kills;
