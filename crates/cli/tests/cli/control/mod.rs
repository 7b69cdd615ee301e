//! The commands against a program that embeds the library.
#![expect(clippy::disallowed_types, reason = "tests use files of their own")]

mod directories;
mod fixture;
mod guards;
mod guide;
mod peek;
mod profiling;
mod reports;
mod steering;
