//! Tests the codec against real clients, an independent encoder and malformed input.
#![forbid(unsafe_code)]

mod clients;
mod data;
mod every_field;
mod hostile;
mod round_trip;
