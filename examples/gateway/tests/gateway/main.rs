//! Runs the gateway's binary, and speaks to it as `examples/gateway/README.md` describes.
#![expect(clippy::disallowed_types, reason = "the tests are blocking clients")]

mod clients;
mod harness;
mod kills;
#[path = "../../../../tests/volume.rs"]
mod volume;
