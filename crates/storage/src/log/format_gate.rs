//! Keeps the records of format 5 out of a log that an earlier release may still take over.

use std::fmt;

use crate::log::Log;

pub(super) struct FormatGate(Box<dyn Fn() -> bool + Send + Sync>);

impl fmt::Debug for FormatGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FormatGate")
    }
}

impl Log {
    /// Makes [`Log::writes_format_5`] false until `is_allowed` has returned true.
    pub fn gate_format_5(&mut self, is_allowed: impl Fn() -> bool + Send + Sync + 'static) {
        self.format_gate = Some(FormatGate(Box::new(is_allowed)));
    }

    /// Returns whether attempts and ids can be stored.
    #[inline]
    pub fn writes_format_5(&mut self) -> bool {
        self.format_gate.take_if(|gate| gate.0());
        self.format_gate.is_none()
    }
}
