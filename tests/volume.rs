//! Chooses how much work a heavy test does. Test binaries include this file with `#[path]`.

/// Returns `full` if `PELTON_FULL_LOADS` is set, and otherwise `quick`.
///
/// `cargo test` runs the quick size, and the campaigns the full one. A test must reach its case at
/// both sizes.
pub(crate) fn volume<T>(quick: T, full: T) -> T {
    match std::env::var_os("PELTON_FULL_LOADS") {
        Some(_) => full,
        None => quick,
    }
}
