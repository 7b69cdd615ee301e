//! Counts and logs likely mistakes from any thread.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use pelton_broker::Warned;
use pelton_metrics::{Counters, Warning};
use pelton_sys::logging::{Level, Site};

/// One for each kind, so that a flood of one does not hide the others.
static SITES: [Site; Warning::ALL.len()] = {
    let mut sites = [const { Site::new(Level::WARN, "") }; Warning::ALL.len()];
    let mut index = 0;
    while index < sites.len() {
        sites[index] = Site::new(Level::WARN, Warning::ALL[index].name());
        index += 1;
    }
    sites
};

/// Calls [`Warnings::report`]: `warning!(shard.warnings(), JobFailed, "{job} failed")`.
#[macro_export]
macro_rules! warning {
    ($to:expr, $kind:ident, $($text:tt)+) => {
        $to.report($crate::metrics::Warning::$kind, format_args!($($text)+))
    };
}

/// The warnings from outside the core that a shard has not added to its counters yet.
#[derive(Debug)]
pub struct Warnings([AtomicU64; Warning::ALL.len()]);

impl Warnings {
    pub(crate) const fn new() -> Warnings {
        Warnings([const { AtomicU64::new(0) }; Warning::ALL.len()])
    }

    /// Returns those for code that has no shard at hand. The next shard that reports counts them.
    #[must_use]
    pub fn of_process() -> &'static Warnings {
        static WARNINGS: Warnings = Warnings::new();
        &WARNINGS
    }

    /// Counts a warning, and logs `text` with the remedy of its kind.
    #[cold]
    pub fn report(&self, kind: Warning, text: fmt::Arguments<'_>) {
        self.count(kind);
        SITES[kind as usize].log(None, format_args!("{text}{}", kind.wording().1));
    }

    /// Counts a warning that the caller logs less often, or as an error.
    pub fn count(&self, kind: Warning) {
        self.0[kind as usize].fetch_add(1, Relaxed);
    }

    /// Moves these counts and those of the process to `counters`.
    pub(crate) fn take(&self, counters: &mut Counters) {
        for all in [self, Warnings::of_process()] {
            for (&kind, count) in Warning::ALL.iter().zip(&all.0) {
                counters.add_warnings(kind, count.swap(0, Relaxed));
            }
        }
    }
}

/// Logs a warning of the core, which has counted it.
#[cold]
pub(crate) fn log(shard: u32, warned: &Warned) {
    let topic = &warned.topic;
    let subject = match &warned.subscription {
        Some(name) => format!("subscription {name:?} of topic {topic:?}"),
        None => format!("topic {topic:?}"),
    };
    let (text, remedy) = warned.kind.wording();
    let text = warned.text.unwrap_or(text);
    SITES[warned.kind as usize].log(Some(shard), format_args!("{subject} {text}{remedy}"));
}
