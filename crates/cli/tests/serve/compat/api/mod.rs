//! Programs written against earlier releases still compile. The check is that this module builds.
#![allow(
    clippy::all,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    deprecated,
    mismatched_lifetime_syntaxes,
    unused,
    reason = "frozen code that is type-checked and never run"
)]

#[rustfmt::skip]
mod release_19aa724;
#[rustfmt::skip]
mod release_41099655;
#[rustfmt::skip]
mod release_60ee7292;
#[rustfmt::skip]
mod release_61cbf71a;
#[rustfmt::skip]
mod release_72dcd2d;
#[rustfmt::skip]
mod release_8cc0515f;
mod root_paths;

/// Stands for an argument whose type the crate does not export.
const fn any<T>() -> T {
    panic!("never called")
}
