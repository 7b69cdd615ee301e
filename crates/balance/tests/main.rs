//! The integration tests, linked as one binary.

mod cases;
mod properties;
mod vectors;
