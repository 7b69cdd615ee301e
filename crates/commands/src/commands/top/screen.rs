//! The state of `pelton top`, its keys and its layout.

use pelton_control::report::overview::{Job, Overview, Subscription, Topic};
use pelton_load::text::printable;
use pelton_load::units;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::Line;
use ratatui::widgets::{
    Block, Borders, Paragraph, Row, StatefulWidget, Table, TableState, Widget, Wrap,
};

const DEFAULT_NAMESPACE: &str = "persistent://public/default/";
const PAGE_ROWS: usize = 10;
const DETAIL_LINES: u16 = 5;
/// Numbers make way for a name until it has this much room.
const NAME_COLUMNS_MIN: u16 = 5;

/// The action for a key press.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reaction {
    Redraw,
    Search,
    Quit,
}

#[derive(Debug, Default)]
pub(super) struct Screen {
    url: String,
    overview: Overview,
    /// Why the last update failed.
    error: Option<String>,
    search: String,
    is_typing: bool,
    table: TableState,
}

impl Screen {
    pub(super) fn new(url: String, search: String, overview: Overview) -> Screen {
        Screen {
            url,
            overview,
            search,
            ..Screen::default()
        }
    }

    pub(super) fn search(&self) -> &str {
        &self.search
    }

    /// Keeps the same subscription selected, although the order of the rows changes.
    pub(super) fn update(&mut self, update: Result<Overview, String>) {
        self.error = update.as_ref().err().cloned();
        let Ok(overview) = update else {
            return;
        };
        let name = |&(topic, it): &(&Topic, Option<&Subscription>)| {
            (topic.name.clone(), it.map(|it| it.name.clone()))
        };
        let selected = self
            .table
            .selected()
            .and_then(|index| self.overview.rows().get(index).map(name));
        self.overview = overview;
        let index = self
            .overview
            .rows()
            .iter()
            .position(|row| Some(name(row)) == selected);
        self.table.select(index);
    }

    pub(super) fn press(&mut self, key: KeyEvent) -> Reaction {
        let selected = self.table.selected();
        let last = self.overview.rows().len().saturating_sub(1);
        let mut select = |index: usize| self.table.select(Some(index.min(last)));
        match (key.code, self.is_typing) {
            (KeyCode::Char('c'), _) if key.modifiers == KeyModifiers::CONTROL => {
                return Reaction::Quit;
            }
            (KeyCode::Char('q'), false) => return Reaction::Quit,
            (KeyCode::Char('/'), false) | (KeyCode::Enter, true) => {
                self.is_typing = !self.is_typing
            }
            (KeyCode::Char(_) | KeyCode::Backspace, true) | (KeyCode::Esc, _) => {
                match key.code {
                    KeyCode::Char(c) => self.search.push(c),
                    KeyCode::Backspace => drop(self.search.pop()),
                    _ => (self.search, self.is_typing) = (String::new(), false),
                }
                return Reaction::Search;
            }
            (KeyCode::Down | KeyCode::Char('j'), _) => select(selected.unwrap_or(0) + 1),
            (KeyCode::Up | KeyCode::Char('k'), _) => {
                select(selected.unwrap_or(0).saturating_sub(1))
            }
            (KeyCode::PageDown, _) => select(selected.unwrap_or(0) + PAGE_ROWS),
            (KeyCode::PageUp, _) => select(selected.unwrap_or(0).saturating_sub(PAGE_ROWS)),
            (KeyCode::Home, _) => select(0),
            (KeyCode::End, _) => select(last),
            _ => {}
        }
        Reaction::Redraw
    }

    /// Returns the lines that show everything but the details and the keys.
    pub(super) fn full_height(&self) -> u16 {
        u16::try_from(
            6 + self.overview.shards.len() + self.overview.rows().len() + self.notes(0).len(),
        )
        .unwrap_or(u16::MAX)
    }

    pub(super) fn render(&mut self, area: Rect, buffer: &mut Buffer, is_interactive: bool) {
        let shard_lines = self.overview.shards.len() as u16 + 1;
        let shard_lines = if is_interactive {
            shard_lines.min(area.height / 3)
        } else {
            shard_lines
        };
        let extra = u16::from(is_interactive);
        let lines = [Length(2), Length(shard_lines), Fill(1)];
        let [top, bottom, keys] =
            Layout::vertical([Fill(1), Length(extra * DETAIL_LINES), Length(extra)]).areas(area);
        let [header, shards, topics] = Layout::vertical(lines).spacing(1).areas(top);
        let queues = self.notes(area.width);
        let most = if is_interactive {
            topics.height / 2
        } else {
            u16::MAX
        };
        let [topics, below] =
            Layout::vertical([Fill(1), Length(most.min(queues.len() as u16))]).areas(topics);
        Paragraph::new(queues).render(below, buffer);
        self.header(area.width).render(header, buffer);
        Widget::render(self.shards(area.width), shards, buffer);
        // Until the user chooses a row, the selection stays on the first.
        let mut state = self
            .table
            .with_selected(self.table.selected().or(is_interactive.then_some(0)));
        StatefulWidget::render(self.topics(area.width), topics, buffer, &mut state);
        *self.table.offset_mut() = state.offset();
        self.details(state.selected()).render(bottom, buffer);
        self.footer(area.width).render(keys, buffer);
    }

    fn header(&self, width: u16) -> Paragraph<'static> {
        let Overview {
            version,
            node,
            totals,
            topics_total,
            ..
        } = &self.overview;
        let title = match &self.error {
            Some(error) => clipped(&format!("not updated: {error}"), width).red(),
            None => {
                let topics = units::many(*topics_total, "topic");
                let node = node
                    .as_ref()
                    .map_or(String::new(), |it| format!(", node {it}"));
                clipped(
                    &format!("pelton {version} at {}{node}, {topics}", self.url),
                    width,
                )
                .bold()
            }
        };
        let totals = format!(
            "in {}   out {}   backlog {}   stuck subscriptions {}",
            units::rate(totals.rate_in, "msg"),
            units::rate(totals.rate_out, "msg"),
            units::count(totals.backlog_messages),
            units::count(totals.stuck_subscriptions),
        );
        Paragraph::new(vec![title, clipped(&totals, width)])
    }

    fn shards(&self, width: u16) -> Table<'static> {
        let time = |ns: Option<u64>| ns.map_or_else(|| "-".into(), units::duration);
        let rows = self.overview.shards.iter().map(|it| {
            let counts = [
                it.shard.to_string(),
                units::count(it.topics),
                format!("{:.0} %", it.busy_share * 100.0),
            ];
            let times = [&it.end_to_end, &it.turn, &it.sync]
                .into_iter()
                .flat_map(|it| [time(it.p50_ns), time(it.p99_ns)]);
            (
                counts.into_iter().chain(times).map(number).collect(),
                Style::new(),
            )
        });
        let names = [
            "SHARD", "TOPICS", "BUSY", "ACK P50", "ACK P99", "TURN P50", "TURN P99", "SYNC P50",
            "SYNC P99",
        ];
        let columns = [5, 7, 5, 8, 8, 8, 8, 8, 8].map(Length);
        table(names.map(number), columns, rows.collect(), width)
    }

    fn topics(&self, width: u16) -> Table<'static> {
        let rate = |per_s: f64| number(units::count(per_s.round() as u64));
        let rows = self
            .overview
            .rows()
            .into_iter()
            .map(|(topic, subscription)| {
                let name = text(
                    topic
                        .name
                        .strip_prefix(DEFAULT_NAMESPACE)
                        .unwrap_or(&topic.name),
                );
                let Some(it) = subscription else {
                    return (vec![name, text("-"), rate(topic.rate_in)], Style::new());
                };
                let others = it.waits.iter().filter(|wait| wait.kind != "job_running");
                let mut waits = Vec::from_iter(others.map(|wait| wait.kind.replace('_', " ")));
                waits.dedup();
                waits.extend(
                    it.oldest_job
                        .as_ref()
                        .map(|job| name_job(job, waits.is_empty())),
                );
                let waits = waits.join(", ");
                let waits = text(&format!("{}{waits}", if it.stuck { "STUCK: " } else { "" }));
                let backlog = number(units::count(it.backlog_messages));
                let cells = vec![
                    name,
                    text(&it.name),
                    rate(topic.rate_in),
                    rate(it.rate_out),
                    rate(it.rate_acked),
                    backlog,
                    waits,
                ];
                (
                    cells,
                    if it.stuck {
                        Style::new().red()
                    } else {
                        Style::new()
                    },
                )
            });
        let header = [
            text("TOPIC"),
            text("SUBSCRIPTION"),
            number("IN/S"),
            number("OUT/S"),
            number("ACK/S"),
            number("BACKLOG"),
            text("WAITS FOR"),
        ];
        let columns = [
            Fill(4),
            Fill(3),
            Length(7),
            Length(7),
            Length(7),
            Length(9),
            Fill(4),
        ];
        table(header, columns, rows.collect(), width).row_highlight_style(Style::new().reversed())
    }

    /// Returns the lines below the subscriptions.
    fn notes(&self, width: u16) -> Vec<Line<'static>> {
        [self.key_queues(width), self.latencies(width)].concat()
    }

    /// Returns a line for each subscription that has histograms of its own, after a heading.
    fn latencies(&self, width: u16) -> Vec<Line<'static>> {
        let time = |ns: Option<u64>| ns.map_or_else(|| "-".into(), units::duration);
        let lines = self.overview.rows().into_iter().filter_map(|(topic, it)| {
            let (name, latency) = (&it?.name, it?.end_to_end.as_ref()?);
            let topic = topic
                .name
                .strip_prefix(DEFAULT_NAMESPACE)
                .unwrap_or(&topic.name);
            let max_ns = (latency.count > 0).then_some(latency.max_ns);
            let [p50, p99, max] = [latency.p50_ns, latency.p99_ns, max_ns].map(time);
            Some(clipped(
                &format!("{topic}/{name}: p50 {p50}, p99 {p99}, max {max}"),
                width,
            ))
        });
        let mut lines = lines.peekable();
        let heading = (lines.peek()).map(|_| [text(""), text("FROM ARRIVAL TO ACK").bold()]);
        heading.into_iter().flatten().chain(lines).collect()
    }

    /// Returns the lines about the keys with the longest queues, or none if no key waits.
    fn key_queues(&self, width: u16) -> Vec<Line<'static>> {
        let queues = &self.overview.key_queues;
        let heading =
            (!queues.is_empty()).then(|| [text(""), text("LONGEST QUEUES OF KEYS").bold()]);
        let lines = queues.iter().map(|it| {
            let topic = it
                .topic
                .strip_prefix(DEFAULT_NAMESPACE)
                .unwrap_or(&it.topic);
            clipped(&format!("{topic}/{}: {}", it.subscription, it.why), width)
        });
        heading.into_iter().flatten().chain(lines).collect()
    }

    fn details(&self, selected: Option<usize>) -> Paragraph<'static> {
        let mut lines = Vec::new();
        if let Some(&(topic, subscription)) = selected
            .and_then(|index| self.overview.rows().get(index).copied())
            .as_ref()
        {
            let mut facts = format!(
                "{}: shard {}, {}",
                topic.name,
                topic.shard,
                units::many(topic.producers, "producer")
            );
            if let Some(it) = subscription {
                let consumers = units::many(it.consumers, "consumer");
                let unacked = units::count(it.unacked_messages);
                facts += &format!(
                    "; {}: {}, {consumers}, {unacked} unacked",
                    it.name, it.r#type
                );
            }
            lines.push(text(&facts));
            lines.extend(
                subscription
                    .into_iter()
                    .flat_map(|it| &it.waits)
                    .map(|wait| {
                        let waited_ms =
                            self.overview.now_unix_ms.saturating_sub(wait.since_unix_ms);
                        text(&format!(
                            "for {:.1} s: {}",
                            waited_ms as f64 / 1e3,
                            wait.why
                        ))
                    }),
            );
        }
        Paragraph::new(lines)
            .wrap(Wrap { trim: true })
            .block(Block::new().borders(Borders::TOP))
    }

    fn footer(&self, width: u16) -> Line<'static> {
        let shown = self.overview.topics.len();
        let matched = units::many(self.overview.topics_matched, "topic");
        match (self.is_typing, &*self.search) {
            (true, search) => text(&format!(
                "search: {search}_   enter keeps it, esc clears it"
            )),
            (false, "") => clipped(
                &format!("q quit   up/down select   / search   {shown} of {matched}"),
                width,
            )
            .dim(),
            (false, search) => clipped(
                &format!("q quit   esc clears the search {search:?}   {shown} of {matched}"),
                width,
            )
            .dim(),
        }
    }
}

/// Lays out the leading columns that fit in `width`. A `Length` column holds numbers and is as wide as
/// they need, because a number that is cut off reads as another.
fn table<const N: usize>(
    header: [Line<'static>; N],
    mut columns: [Constraint; N],
    rows: Vec<(Vec<Line<'static>>, Style)>,
    width: u16,
) -> Table<'static> {
    let mut shown = 0;
    let mut used = 0_u16;
    for (index, column) in columns.iter_mut().enumerate() {
        let needed = match column {
            Length(length) => {
                let cells = rows.iter().filter_map(|(cells, _)| cells.get(index));
                *length = cells.fold(*length, |most, cell| most.max(cell.width() as u16));
                *length
            }
            _ => NAME_COLUMNS_MIN,
        };
        if used + needed > width {
            break;
        }
        shown = index + 1;
        used = used + needed + 1;
    }
    let row =
        |(cells, style): (Vec<_>, Style)| Row::new(cells.into_iter().take(shown)).style(style);
    let header = row((header.into(), Style::new().bold()));
    Table::new(rows.into_iter().map(row), columns.into_iter().take(shown)).header(header)
}

/// Ends a line that is too wide after a whole word, so that no number loses digits.
fn clipped(line: &str, width: u16) -> Line<'static> {
    let mut kept = line;
    let mut shown = text(line);
    while shown.width() > width.into() && !kept.is_empty() {
        kept = kept
            .rsplit_once(' ')
            .map_or("", |(start, _)| start.trim_end());
        shown = text(&format!("{kept}…"));
    }
    shown
}

/// All text from the server passes through this.
fn text(text: &str) -> Line<'static> {
    printable(text).into_owned().into()
}

fn number(value: impl AsRef<str>) -> Line<'static> {
    text(value.as_ref()).right_aligned()
}

/// Leaves out the ledger unless the job `is_alone` in its cell, which would cut the position short.
fn name_job(job: &Job, is_alone: bool) -> String {
    let age = job
        .age_ms
        .map(|ms| units::duration(ms.saturating_mul(1_000_000)));
    let age = age.as_deref().unwrap_or("running");
    match job.position.split_once(':') {
        Some((_, entry)) if !is_alone => format!("job ..:{entry} {age}"),
        _ => format!("job {} {age}", job.position),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the words on the screen that start with a digit or a comma.
    fn numbers(width: u16) -> Vec<String> {
        let latency = json!({ "p50Ns": 84_400_000, "p99Ns": 97_600_000 });
        let overview = json!({
            "topicsTotal": 1_234,
            "totals": { "rateIn": 456.0, "rateOut": 789.0, "backlogMessages": 98_765_432_109_u64 },
            "shards": [{ "topics": 1_234, "busyShare": 1.0, "endToEnd": latency, "turn": latency, "sync": latency }],
            "topics": [{
                "name": "t",
                "rateIn": 12_345_678.0,
                "subscriptions": [{ "name": "s", "rateOut": 789.0, "backlogMessages": 98_765_432_109_u64 }],
            }],
        });
        let overview = serde_json::from_value(overview).unwrap();
        let mut screen = Screen::new("url".into(), String::new(), overview);
        let mut buffer = Buffer::empty(Rect::new(0, 0, width, screen.full_height()));
        screen.render(buffer.area, &mut buffer, false);
        let lines = buffer.content.chunks(width.into());
        let lines = lines.map(|cells| String::from_iter(cells.iter().map(|cell| cell.symbol())));
        let text = Vec::from_iter(lines).join(" ");
        let words = text.split([' ', '…']).map(str::to_owned);
        let is_numeric = |c: char| c.is_ascii_digit() || c == ',' || c == '.';
        words.filter(|word| word.starts_with(is_numeric)).collect()
    }

    #[test]
    fn no_width_cuts_digits_off() {
        let whole = numbers(200);
        for number in ["84.4", "12,345,678", "98,765,432,109"] {
            assert!(whole.iter().any(|it| it == number), "{number}: {whole:?}");
        }
        for width in 1..120 {
            for number in numbers(width) {
                assert!(whole.contains(&number), "{number} at width {width}");
            }
        }
        assert!(numbers(40).iter().any(|it| it == "84.4"));
    }
}
