//! Keeps newer records out of a log that an earlier release may still take over.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

/// Tells which log formats may be written. The default allows all.
#[derive(Clone, Default)]
pub struct FormatGate(Option<Arc<dyn Fn() -> u32 + Send + Sync + RefUnwindSafe>>);

impl fmt::Debug for FormatGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FormatGate")
    }
}

impl FormatGate {
    /// Allows the formats up to the result of `newest`, which must never fall.
    pub fn new(newest: impl Fn() -> u32 + Send + Sync + RefUnwindSafe + 'static) -> FormatGate {
        FormatGate(Some(Arc::new(newest)))
    }

    #[inline]
    pub(crate) fn allows(&self, format: u32) -> bool {
        self.0.as_ref().is_none_or(|newest| format <= newest())
    }
}
