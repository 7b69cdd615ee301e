//! The integration tests, linked as one binary.

mod known_failures;
mod properties;
mod vectors;
#[path = "../../../tests/volume.rs"]
mod volume;
