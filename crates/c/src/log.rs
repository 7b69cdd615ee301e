//! Passes the engine's `tracing` events to a callback.

use std::cell::Cell;
use std::ffi::{c_char, c_void};
use std::fmt::{Debug, Write};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{OnceLock, PoisonError, RwLock};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::error::{ErrorOut, Failure, c_string, call};
use crate::status::pelton_status::{self, *};

/// A failure that needs attention.
pub const PELTON_LOG_ERROR: i32 = 1;
/// A likely mistake, or a failure from which the engine recovers.
pub const PELTON_LOG_WARN: i32 = 2;
/// A normal event.
pub const PELTON_LOG_INFO: i32 = 3;
/// A detail.
pub const PELTON_LOG_DEBUG: i32 = 4;

const LEVELS: [(i32, Level); 4] = [
    (PELTON_LOG_ERROR, Level::ERROR),
    (PELTON_LOG_WARN, Level::WARN),
    (PELTON_LOG_INFO, Level::INFO),
    (PELTON_LOG_DEBUG, Level::DEBUG),
];

/// Receives a log event. `event` is its stable name. Both strings are valid only during the call.
pub type pelton_log_callback = Option<
    unsafe extern "C" fn(
        context: *mut c_void,
        level: i32,
        event: *const c_char,
        text: *const c_char,
    ),
>;

/// The callback and the address of its context. A call holds the lock, so a change waits for it.
static SINK: RwLock<(pelton_log_callback, usize)> = RwLock::new((None, 0));

/// Zero without a callback. It is outside the lock, so that filtering never waits.
static MAX_LEVEL: AtomicI32 = AtomicI32::new(0);

thread_local! {
    static IS_IN_CALLBACK: Cell<bool> = const { Cell::new(false) };
}

/// Passes the events of all engines, up to the `PELTON_LOG_` constant `max_level`, to `callback`. Null
/// turns logging off. Once this returns, the previous callback has ended and is not called again.
///
/// # Safety
/// The callback runs on the thread `pelton-log`, and must not throw. It and `context` must stay valid
/// until they are replaced.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_set_log_callback(
    callback: pelton_log_callback,
    context: *mut c_void,
    max_level: i32,
    error: ErrorOut,
) -> pelton_status {
    static IS_INSTALLED: OnceLock<bool> = OnceLock::new();
    call(error, || {
        if callback.is_some() && !LEVELS.iter().any(|it| it.0 == max_level) {
            let text = format!("`max_level` is {max_level}; use a PELTON_LOG_ constant");
            return Err(Failure::invalid(text));
        }
        if IS_IN_CALLBACK.get() {
            return Err(Failure::new(
                PELTON_BUSY,
                "the log callback cannot replace itself",
            ));
        }
        if !IS_INSTALLED.get_or_init(|| tracing::subscriber::set_global_default(Relay).is_ok()) {
            return Err(Failure::new(
                PELTON_BUSY,
                "the program has a tracing subscriber",
            ));
        }
        let mut sink = SINK.write().unwrap_or_else(PoisonError::into_inner);
        *sink = (callback, context.expose_provenance());
        MAX_LEVEL.store(callback.map_or(0, |_| max_level), Ordering::Relaxed);
        tracing::callsite::rebuild_interest_cache();
        Ok(())
    })
}

struct Relay;

impl Subscriber for Relay {
    /// Other crates log on the thread that does the work, which a callback must not block.
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target() == "pelton"
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let max = MAX_LEVEL.load(Ordering::Relaxed);
        Some(LEVELS.iter().find(|it| it.0 == max).map(|it| it.1).into())
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line::default();
        event.record(&mut line);
        let (name, text) = (c_string(line.event), c_string(line.message + &line.fields));
        let sink = SINK.read().unwrap_or_else(PoisonError::into_inner);
        if let (Some(callback), context) = *sink
            && let Some(&(level, _)) = LEVELS.iter().find(|it| it.1 == *event.metadata().level())
            && level <= MAX_LEVEL.load(Ordering::Relaxed)
        {
            let context = std::ptr::with_exposed_provenance_mut(context);
            IS_IN_CALLBACK.set(true);
            // SAFETY: callback and context are valid until they are replaced, which the lock prevents.
            unsafe { callback(context, level, name.as_ptr(), text.as_ptr()) };
            IS_IN_CALLBACK.set(false);
        }
    }

    // `enabled` refuses spans, so these are not called.
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct Line {
    event: String,
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let _ = match field.name() {
            "event" => write!(self.event, "{value:?}"),
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
