//! Non-blocking, rate-limited logging through `tracing`.
//!
//! A subscriber may block, so shards never call one. [`log!`](crate::log) queues the message and
//! the thread `pelton-log` emits it, with the target `pelton`. That thread starts with the first
//! message that has a subscriber.
//!
//! Each call site may queue [`BURST`] messages per [`WINDOW`]; the rest are counted and reported in
//! one line. Only the log thread renews these budgets, so the queue stays bounded while a
//! subscriber blocks, and a flood from one site never displaces a message from another.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, dispatcher};

use crate::clock::Clock;
use crate::cpu::affinity::CpuSet;
use crate::cpu::process::confine;
use crate::cpu::spawn::spawn_named;
use crate::event::flag::{Flag, SetOnDrop};
use crate::fork::Process;
use crate::text::is_unprintable;

/// Messages that one call site may log per [`WINDOW`].
pub const BURST: u64 = 100;
/// The period of the rate limit.
pub const WINDOW: Duration = Duration::from_secs(1);
/// Longer messages are truncated, because they may quote a client's text.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

static QUEUES: OnceLock<Box<Queue>> = OnceLock::new();
static SUPPRESSED: AtomicU64 = AtomicU64::new(0);

/// Logs a message without blocking: `log!(WARN, "accept_failed", "accept failed: {error}")`.
///
/// The second argument is the stable `event` field. Control characters in the message are escaped.
/// With `once_a_minute` before the level, the site logs only that often. That suits a warning whose
/// repetitions add nothing.
#[macro_export]
macro_rules! log {
    (once_a_minute $level:ident, $event:literal, $($message:tt)+) => {{
        static MINUTE: $crate::logging::Minute = $crate::logging::Minute::new();
        if MINUTE.begin() {
            $crate::log!($level, $event, $($message)+);
        }
    }};
    ($level:ident, $event:literal, $($message:tt)+) => {{
        static SITE: $crate::logging::Site =
            $crate::logging::Site::new($crate::logging::Level::$level, $event);
        SITE.log(None, format_args!($($message)+));
    }};
}

/// The time until which a site that logs once a minute is silent, in monotonic nanoseconds.
#[derive(Debug, Default)]
pub struct Minute(AtomicU64);

impl Minute {
    /// Creates one that has ended.
    #[must_use]
    pub const fn new() -> Minute {
        Minute(AtomicU64::new(0))
    }

    /// Begins another minute if the last one has ended, and returns whether it did.
    pub fn begin(&self) -> bool {
        self.begin_at(Clock::new().now_ns())
    }

    fn begin_at(&self, now_ns: u64) -> bool {
        let next = |end_ns| (now_ns >= end_ns).then_some(now_ns + 60_000_000_000);
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next)
            .is_ok()
    }
}

/// A source of log messages with its own rate limit.
#[derive(Debug)]
pub struct Site {
    level: Level,
    event: &'static str,
    /// Messages in the current window, including suppressed ones.
    attempts: AtomicU64,
}

struct Record {
    site: &'static Site,
    /// The subscriber of the thread that logged.
    dispatch: Dispatch,
    shard: Option<u32>,
    message: String,
}

/// The way to the log thread of one process.
struct Queue {
    process: Process,
    /// `None` if the thread could not be started.
    commands: Option<Arc<Commands>>,
    /// The queue of a forked child, which lacks this one's thread.
    next: OnceLock<Box<Queue>>,
}

enum Command {
    Log(Record),
    /// The flag is set once all earlier records are emitted.
    Flush(SetOnDrop),
    /// The flag is set once the thread has moved.
    Move(Box<CpuSet>, SetOnDrop),
}

impl Site {
    /// Creates a site whose messages carry the field `event`.
    #[must_use]
    pub const fn new(level: Level, event: &'static str) -> Site {
        Site {
            level,
            event,
            attempts: AtomicU64::new(0),
        }
    }

    /// Queues a message, unless it is filtered out or over the rate limit.
    #[cold]
    pub fn log(&'static self, shard: Option<u32>, message: fmt::Arguments<'_>) {
        if self.level > LevelFilter::current() {
            return;
        }
        let dispatch = dispatcher::get_default(Dispatch::clone);
        if dispatch.is::<NoSubscriber>() {
            return;
        }
        match &own_queue().get_or_init(start).commands {
            Some(queue) if self.attempts.fetch_add(1, Ordering::Relaxed) < BURST => {
                let message = escape(&message.to_string());
                queue.send(Command::Log(Record {
                    site: self,
                    dispatch,
                    shard,
                    message,
                }));
            }
            _ => {
                SUPPRESSED.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Returns how many messages the rate limit has dropped in this process.
#[must_use]
pub fn suppressed() -> u64 {
    SUPPRESSED.load(Ordering::Relaxed)
}

/// Waits until all queued messages are emitted, for at most `timeout`.
pub fn flush(timeout: Duration) {
    if let Some(queue) = own_queue().get().and_then(|it| it.commands.as_ref()) {
        let done = Arc::new(Flag::default());
        queue.send(Command::Flush(SetOnDrop(Arc::clone(&done))));
        done.wait(Some(timeout));
    }
}

/// Moves the log thread, which the engines of a process share, to `cpus`. Waits for that unless the
/// subscriber blocks.
pub fn move_thread(cpus: CpuSet) {
    if let Some(queue) = &own_queue().get_or_init(start).commands {
        let done = Arc::new(Flag::default());
        queue.send(Command::Move(Box::new(cpus), SetOnDrop(Arc::clone(&done))));
        done.wait(Some(WINDOW));
    }
}

/// The input of the log thread. Shards and workers log, so a send never waits, unlike that of a channel.
#[derive(Default)]
struct Commands {
    queue: pelton_rings::Queue<Command>,
    was_sent: Flag,
}

impl Commands {
    fn send(&self, command: Command) {
        self.queue.push(command);
        self.was_sent.set();
    }

    /// Returns `None` if the queue is empty and `deadline` has passed.
    fn recv_until(&self, deadline: Option<Instant>) -> Option<Command> {
        loop {
            self.was_sent.clear();
            let command = self.queue.pop();
            let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
            if command.is_some() || !self.was_sent.wait(left) {
                return command;
            }
        }
    }
}

fn own_queue() -> &'static OnceLock<Box<Queue>> {
    let mut slot = &QUEUES;
    while let Some(inherited) = slot.get().filter(|it| !it.process.is_current()) {
        slot = &inherited.next;
    }
    slot
}

fn start() -> Box<Queue> {
    let queue = Arc::new(Commands::default());
    let commands = Arc::clone(&queue);
    let thread = spawn_named("pelton-log", move || {
        while let Some(first) = commands.recv_until(None) {
            run_window(first, &commands);
        }
    });
    Box::new(Queue {
        process: Process::default(),
        commands: thread.ok().map(|_| queue),
        next: OnceLock::new(),
    })
}

/// Emits records until the window is over and the queue is empty, then renews the budgets.
fn run_window(first: Command, commands: &Commands) {
    let mut end = Instant::now() + WINDOW;
    let mut first_per_site: Vec<Record> = Vec::new();
    let mut flushes = Vec::new();
    let mut next = Some(first);
    while let Some(command) = next {
        match command {
            Command::Log(record) => {
                record.emit(None);
                if !first_per_site
                    .iter()
                    .any(|seen| std::ptr::eq(seen.site, record.site))
                {
                    first_per_site.push(record);
                }
            }
            Command::Move(cpus, _done) => confine(&cpus),
            Command::Flush(done) => {
                flushes.push(done);
                end = Instant::now();
            }
        }
        next = commands.recv_until(Some(end));
    }
    for record in first_per_site {
        let attempts = record.site.attempts.swap(0, Ordering::Relaxed);
        if let count @ 1.. = attempts.saturating_sub(BURST) {
            let message = format!("suppressed {count} similar messages");
            Record {
                shard: None,
                message,
                ..record
            }
            .emit(Some(count));
        }
    }
    drop(flushes);
}

impl Record {
    fn emit(&self, suppressed: Option<u64>) {
        let (event, shard, message) = (self.site.event, self.shard, &self.message);
        // `tracing` needs the level as a constant.
        macro_rules! emit {
            ($level:ident) => {
                tracing::event!(target: "pelton", Level::$level, event, shard, suppressed, "{message}")
            };
        }
        let emit = || match self.site.level {
            Level::ERROR => emit!(ERROR),
            Level::WARN => emit!(WARN),
            Level::INFO => emit!(INFO),
            _ => emit!(DEBUG),
        };
        // A subscriber that panics loses one message, not all later ones.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            dispatcher::with_default(&self.dispatch, emit)
        }));
    }
}

/// Escapes whatever could start a new line, control a terminal or reorder the displayed text.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if escaped.len() >= MESSAGE_BYTES_MAX {
            return escaped + "... (truncated)";
        }
        if is_unprintable(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use tracing::field::Field;
    use tracing::{Event, Metadata, Subscriber, span};

    use super::*;

    /// Blocks in every event until the test receives its message.
    struct Blocking(crossbeam_channel::Sender<String>);

    impl Subscriber for Blocking {
        fn event(&self, event: &Event<'_>) {
            event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
                if field.name() == "message" {
                    self.0.send(format!("{value:?}")).unwrap();
                }
            });
        }
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }
        fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
            span::Id::from_u64(1)
        }
        fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
        fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
        fn enter(&self, _: &span::Id) {}
        fn exit(&self, _: &span::Id) {}
    }

    #[test]
    fn a_minute_begins_only_after_the_last_has_ended() {
        let minute = Minute::new();
        let begun = [5, 5, 64, 65, 66].map(|seconds| minute.begin_at(seconds * 1_000_000_000));
        assert_eq!(begun, [true, false, false, true, false]);
    }

    #[test]
    fn a_blocked_subscriber_blocks_no_caller_and_a_flood_hides_no_other_event() {
        let (sender, lines) = crossbeam_channel::bounded(0);
        let _default = tracing::subscriber::set_default(Blocking(sender));
        let flood = |n: u64| log!(WARN, "flood", "{n}");
        (0..BURST + 5_000).for_each(flood);
        log!(ERROR, "rare", "rare\n");
        flush(Duration::ZERO);
        let next = || lines.recv_timeout(Duration::from_secs(60)).unwrap();
        (0..BURST).for_each(|n| assert_eq!(next(), n.to_string()));
        assert_eq!(next(), "rare\\n");
        assert_eq!(next(), "suppressed 5000 similar messages");
        assert_eq!(suppressed(), 5_000);
        flood(7);
        assert_eq!(next(), "7", "the budget is renewed");
    }

    #[test]
    fn control_characters_are_escaped_and_long_messages_truncated() {
        assert_eq!(
            escape("é\r\n\x1b[2J\u{9b}\u{202e}"),
            r"é\r\n\u{1b}[2J\u{9b}\u{202e}"
        );
        assert!(escape(&"é".repeat(1 << 20)).len() < MESSAGE_BYTES_MAX + 20);
    }
}
