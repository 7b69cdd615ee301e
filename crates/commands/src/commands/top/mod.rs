//! `pelton top`: a live view of an engine's shards, topics and subscriptions.

mod screen;

use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Builder;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use pelton::threading::Clock;
use pelton_control::protocol::Request;
use pelton_control::report::overview::Overview;
use ratatui::DefaultTerminal;
use ratatui::buffer::{Buffer, Cell};
use ratatui::crossterm::event::{self, Event};
use ratatui::layout::Rect;
use ratatui::text::Span;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::source::Source;
use crate::args::manage::Top;
use crate::outcome::{CliError, json_line, print};
use crate::signals::stop_flag;
use screen::{Reaction, Screen};

/// The width of the screen that is printed without a terminal.
const PRINTED_COLUMNS: u16 = 140;

/// The longest wait between two looks at updates and signals.
const KEY_TIMEOUT: Duration = Duration::from_millis(100);

/// After a slow response, the pause is this many times as long, which bounds the server's load.
const PAUSE_FACTOR: u32 = 4;

pub(crate) fn run(args: &Top) -> Result<(), CliError> {
    let source = Source::new(&args.common.source)?;
    let search = args.search.clone().unwrap_or_default();
    let first = source.call(&Request::top(&search))?;
    if args.common.json {
        return print(&json_line(first));
    }
    let mut screen = Screen::new(source.to_string(), search.clone(), source.parse(&first)?);
    if !io::stdout().is_terminal() {
        return print(&snapshot(&mut screen));
    }
    let ((searches, searched), (updated, updates)) = (unbounded(), unbounded());
    let interval = args.interval;
    // A slow server must not hold up the keys.
    let poller = Builder::new().spawn(move || poll(&source, search, interval, &searched, &updated));
    poller.map_err(CliError::failed)?;
    let stop = stop_flag(&[SIGINT, SIGTERM, SIGHUP])?;
    let result = ratatui::try_init()
        .and_then(|mut terminal| show(&mut terminal, &mut screen, (&searches, &updates), &stop));
    // If this fails, the terminal is gone.
    let _ = ratatui::try_restore();
    result.map_err(|error| CliError::Failed(format!("using the terminal failed: {error}")))
}

fn poll(
    source: &Source,
    mut search: String,
    interval: Duration,
    searches: &Receiver<String>,
    updates: &Sender<Result<Overview, String>>,
) {
    let clock = Clock::new();
    let mut took = Duration::ZERO;
    loop {
        match searches.recv_timeout(interval.max(took * PAUSE_FACTOR)) {
            Ok(typed) => search = searches.try_iter().last().unwrap_or(typed),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let start_ns = clock.now_ns();
        let update = source
            .get(&Request::top(&search))
            .map_err(CliError::into_line);
        took = Duration::from_nanos(if update.is_ok() {
            clock.now_ns() - start_ns
        } else {
            0
        });
        let _ = updates.send(update);
    }
}

fn show(
    terminal: &mut DefaultTerminal,
    screen: &mut Screen,
    (searches, updates): (&Sender<String>, &Receiver<Result<Overview, String>>),
    stop: &AtomicBool,
) -> io::Result<()> {
    let mut has_changed = true;
    while !stop.load(Ordering::Relaxed) {
        if let Some(update) = updates.try_iter().last() {
            screen.update(update);
            has_changed = true;
        }
        if has_changed {
            terminal.draw(|frame| screen.render(frame.area(), frame.buffer_mut(), true))?;
        }
        has_changed = event::poll(KEY_TIMEOUT)?;
        if has_changed && let Event::Key(key) = event::read()? {
            match screen.press(key) {
                Reaction::Quit => break,
                Reaction::Search => drop(searches.send(screen.search().to_owned())),
                Reaction::Redraw => {}
            }
        }
    }
    Ok(())
}

/// Joins the cells of a line, without the blank ones that wide characters cover.
fn text_of(mut cells: &[Cell]) -> String {
    let mut text = String::new();
    while let Some(symbol) = cells.first().map(Cell::symbol) {
        text.push_str(symbol);
        cells = &cells[Span::raw(symbol).width().clamp(1, cells.len())..];
    }
    text
}

fn snapshot(screen: &mut Screen) -> String {
    let mut buffer = Buffer::empty(Rect::new(0, 0, PRINTED_COLUMNS, screen.full_height()));
    screen.render(buffer.area, &mut buffer, false);
    let lines = buffer.content.chunks(PRINTED_COLUMNS.into());
    let lines = lines.map(text_of);
    lines.map(|line| format!("{}\n", line.trim_end())).collect()
}
