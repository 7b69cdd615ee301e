//! The state of `pelton top`, its keys and its layout.

use pelton_load::text::printable;
use pelton_load::units;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::Line;
use ratatui::widgets::{
    Block, Borders, Paragraph, Row, StatefulWidget, Table, TableState, Widget, Wrap,
};

use super::overview::{Overview, Subscription, Topic};

const DEFAULT_NAMESPACE: &str = "persistent://public/default/";
const PAGE_ROWS: usize = 10;
const DETAIL_LINES: u16 = 5;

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
        let (selected, last) = (
            self.table.selected(),
            self.overview.rows().len().saturating_sub(1),
        );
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
        u16::try_from(6 + self.overview.shards.len() + self.overview.rows().len())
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
        self.header().render(header, buffer);
        Widget::render(self.shards(), shards, buffer);
        // Until the user chooses a row, the selection stays on the first.
        let mut state = self
            .table
            .with_selected(self.table.selected().or(is_interactive.then_some(0)));
        StatefulWidget::render(self.topics(), topics, buffer, &mut state);
        *self.table.offset_mut() = state.offset();
        self.details(state.selected()).render(bottom, buffer);
        self.footer().render(keys, buffer);
    }

    fn header(&self) -> Paragraph<'static> {
        let Overview {
            version,
            totals,
            topics_total,
            ..
        } = &self.overview;
        let title = match &self.error {
            Some(error) => text(&format!("not updated: {error}")).red(),
            None => text(&format!(
                "pelton {version} at {}, {}",
                self.url,
                units::many(*topics_total, "topic")
            ))
            .bold(),
        };
        let totals = format!(
            "in {}   out {}   backlog {}   stuck subscriptions {}",
            units::rate(totals.rate_in, "msg"),
            units::rate(totals.rate_out, "msg"),
            units::count(totals.backlog_messages),
            units::count(totals.stuck_subscriptions),
        );
        Paragraph::new(vec![title, totals.into()])
    }

    fn shards(&self) -> Table<'static> {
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
            Row::new(counts.into_iter().chain(times).map(number))
        });
        let names = [
            "SHARD", "TOPICS", "BUSY", "ACK P50", "ACK P99", "TURN P50", "TURN P99", "SYNC P50",
            "SYNC P99",
        ];
        Table::new(rows, [5, 7, 5, 8, 8, 8, 8, 8, 8].map(Length))
            .header(Row::new(names.map(number)).bold())
    }

    fn topics(&self) -> Table<'static> {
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
                    return Row::new([name, text("-"), rate(topic.rate_in)]);
                };
                let waits = Vec::from_iter(it.waits.iter().map(|wait| wait.kind.replace('_', " ")))
                    .join(", ");
                let waits = text(&format!("{}{waits}", if it.stuck { "STUCK: " } else { "" }));
                let backlog = number(units::count(it.backlog_messages));
                let row = Row::new([
                    name,
                    text(&it.name),
                    rate(topic.rate_in),
                    rate(it.rate_out),
                    backlog,
                    waits,
                ]);
                if it.stuck { row.red() } else { row }
            });
        let header = [
            text("TOPIC"),
            text("SUBSCRIPTION"),
            number("IN/S"),
            number("OUT/S"),
            number("BACKLOG"),
            text("WAITS FOR"),
        ];
        Table::new(
            rows,
            [Fill(4), Fill(3), Length(9), Length(9), Length(10), Fill(4)],
        )
        .header(Row::new(header).bold())
        .row_highlight_style(Style::new().reversed())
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
                let (consumers, unacked) = (
                    units::many(it.consumers, "consumer"),
                    units::count(it.unacked_messages),
                );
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

    fn footer(&self) -> Line<'static> {
        let (shown, matched) = (
            self.overview.topics.len(),
            units::many(self.overview.topics_matched, "topic"),
        );
        match (self.is_typing, &*self.search) {
            (true, search) => text(&format!(
                "search: {search}_   enter keeps it, esc clears it"
            )),
            (false, "") => text(&format!(
                "q quit   up/down select   / search   {shown} of {matched}"
            ))
            .dim(),
            (false, search) => text(&format!(
                "q quit   esc clears the search {search:?}   {shown} of {matched}"
            ))
            .dim(),
        }
    }
}

/// All text from the server passes through this.
fn text(text: &str) -> Line<'static> {
    printable(text).into_owned().into()
}

fn number(value: impl AsRef<str>) -> Line<'static> {
    text(value.as_ref()).right_aligned()
}
