//! Aligns text in columns.

use unicode_width::UnicodeWidthStr;

use crate::style::PLAIN;
use pelton_sys::text::printable;

/// Renders a header and rows as a [`Table`], with control characters escaped.
pub fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new(header);
    for row in rows {
        table.row(row.map(|cell| printable(&cell).into_owned()));
    }
    table.text()
}

/// A table whose columns are as wide as their widest cells.
///
/// Cells may contain ANSI styles, so text from outside must be escaped first.
#[derive(Debug)]
pub struct Table<const N: usize> {
    header: [String; N],
    header_style: &'static str,
    is_right_aligned: [bool; N],
    widths: [usize; N],
    gap: usize,
    lines: Vec<Line<N>>,
}

#[derive(Debug)]
enum Line<const N: usize> {
    Row {
        cells: [String; N],
        style: &'static str,
    },
    Note(String),
}

impl<const N: usize> Table<N> {
    /// Creates a table without rows. A column whose name starts with `>` is aligned to the right.
    /// If all names are empty, the text has no header.
    #[must_use]
    pub fn new(header: [&str; N]) -> Table<N> {
        let names = header.map(|name| name.trim_start_matches('>'));
        Table {
            header: names.map(str::to_owned),
            header_style: "",
            is_right_aligned: header.map(|name| name.starts_with('>')),
            widths: names.map(width),
            gap: 2,
            lines: Vec::new(),
        }
    }

    /// Widens the columns to at least `widths`, so that several tables line up.
    #[must_use]
    pub fn min_widths(mut self, widths: [usize; N]) -> Table<N> {
        self.widen(widths);
        self
    }

    /// Sets the number of spaces between columns. The default is 2.
    #[must_use]
    pub fn gap(self, gap: usize) -> Table<N> {
        Table { gap, ..self }
    }

    /// Sets the style of the header.
    #[must_use]
    pub fn header_style(mut self, style: &'static str) -> Table<N> {
        self.header_style = style;
        self
    }

    /// Adds a row.
    pub fn row(&mut self, cells: [String; N]) {
        self.styled_row("", cells);
    }

    /// Adds a row in one of the ANSI styles.
    pub fn styled_row(&mut self, style: &'static str, cells: [String; N]) {
        self.widen(cells.each_ref().map(|cell| width(cell)));
        self.lines.push(Line::Row { cells, style });
    }

    /// Adds a line that ignores the columns.
    pub fn note(&mut self, text: String) {
        self.lines.push(Line::Note(text));
    }

    /// Renders the table with a line break after each line.
    #[must_use]
    pub fn text(&self) -> String {
        let gap = " ".repeat(self.gap);
        let join = |cells: &[String; N]| self.pad(cells).join(&gap).trim_end().to_owned();
        let header = match join(&self.header) {
            header if header.is_empty() => header,
            header => styled(self.header_style, &header),
        };
        header + &self.body(join)
    }

    /// Like [`Table::text`], with the rules of a Markdown table.
    pub fn markdown(&self) -> String {
        let join = |cells: &[String; N]| format!("| {} |", self.pad(cells).join(" | "));
        let header = styled(self.header_style, &join(&self.header));
        let rule = join(&self.widths.map(|width| "-".repeat(width)));
        format!("{header}{rule}\n{}", self.body(join))
    }

    fn body(&self, join: impl Fn(&[String; N]) -> String) -> String {
        let render = |line: &Line<N>| match line {
            Line::Row { cells, style } => styled(style, &join(cells)),
            Line::Note(text) => format!("{text}\n"),
        };
        self.lines.iter().map(render).collect()
    }

    fn widen(&mut self, widths: [usize; N]) {
        self.widths = std::array::from_fn(|column| self.widths[column].max(widths[column]));
    }

    fn pad(&self, cells: &[String; N]) -> [String; N] {
        std::array::from_fn(|column| {
            let cell = &cells[column];
            let padding = " ".repeat(self.widths[column] - width(cell));
            match self.is_right_aligned[column] {
                true => format!("{padding}{cell}"),
                false => format!("{cell}{padding}"),
            }
        })
    }
}

fn styled(style: &str, line: &str) -> String {
    match style {
        "" => format!("{line}\n"),
        _ => format!("{style}{line}{PLAIN}\n"),
    }
}

/// Counts the columns that text takes on a terminal: two for a wide character, and none for a combining
/// mark or an ANSI style.
fn width(text: &str) -> usize {
    let mut pieces = text.split('\x1b');
    let first = pieces.next().unwrap_or_default();
    let rest = pieces.filter_map(|piece| Some(piece.split_once('m')?.1));
    rest.chain([first]).map(UnicodeWidthStr::width).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::style::BOLD;

    #[test]
    fn styles_take_no_room_and_lines_do_not_end_with_spaces() {
        let mut table = Table::new(["name", ">size", "note"]).min_widths([0, 6, 0]);
        table.row([format!("{BOLD}moved{PLAIN}"), "1 µs".into(), String::new()]);
        assert_eq!(
            table.text(),
            format!("name     size  note\n{BOLD}moved{PLAIN}    1 µs\n")
        );
    }

    #[test]
    fn wide_and_combining_characters_keep_the_columns_aligned() {
        let rows = ["注文", "e\u{301}", "🦀", "abcde"].map(|it| [it.to_owned(), "1".to_owned()]);
        let expected = "name   n\n注文   1\ne\u{301}      1\n🦀     1\nabcde  1\n";
        assert_eq!(table(["name", "n"], rows), expected);
    }

    #[test]
    fn control_characters_from_outside_are_escaped() {
        let text = table(["name"], [["a\x1b[2J\nb".to_owned()]]);
        assert!(
            !text.contains('\x1b') && text.lines().count() == 2,
            "{text}"
        );
    }
}
