//! Struct update syntax for non-exhaustive structs.

/// Evaluates a struct expression with a base, which Rust refuses for a non-exhaustive struct of another crate.
///
/// ```
/// use pelton_broker::{Policy, update};
///
/// let policy = update!(Policy { dispatch_paused: true, ..Policy::default() });
/// assert!(policy.dispatch_paused);
/// ```
#[macro_export]
macro_rules! update {
    ($type:path { $($field:ident $(: $value:expr)?,)+ ..$base:expr }) => {{
        let mut updated: $type = $base;
        $(updated.$field = $crate::update!(@value $field $($value)?);)+
        updated
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
