//! USDT probes of the provider `pelton`. docs/measuring/PROFILING.md lists them and their arguments.

#[cfg(feature = "usdt")]
#[doc(hidden)]
pub use probe as usdt;

/// Marks a probe with integer arguments. It is one `nop` until a tracer attaches.
#[cfg(feature = "usdt")]
#[macro_export]
macro_rules! probe {
    ($name:ident $(, $argument:expr)*) => {
        $crate::probes::usdt::probe!(pelton, $name $(, $argument)*)
    };
}

/// Marks a probe. Without the feature `usdt`, its arguments are type-checked and never evaluated.
#[cfg(not(feature = "usdt"))]
#[macro_export]
macro_rules! probe {
    ($name:ident $(, $argument:expr)*) => {
        if false {
            $(let _ = $argument;)*
        }
    };
}
