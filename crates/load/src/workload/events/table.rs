//! Reads CSV as spreadsheets and people write it: with any usual delimiter, with title rows, and
//! with or without a header.

use std::collections::BTreeMap;

use csv::{ReaderBuilder, StringRecord};

use super::record::{FIX_LINE, InputError, InputFormat, Record};

const DELIMITERS: [u8; 4] = *b",;\t|";

/// The rows from which the layout is inferred.
const SAMPLE_ROWS: usize = 200;

/// A row that has content.
#[derive(Debug)]
struct Row {
    line: usize,
    bytes: std::ops::Range<usize>,
    cells: StringRecord,
}

impl Row {
    fn filled(&self) -> usize {
        self.cells
            .iter()
            .filter(|cell| !cell.trim().is_empty())
            .count()
    }

    /// Column names start with a letter, whereas most data has a number or a time.
    fn looks_like_data(&self) -> bool {
        self.cells.iter().any(is_numeric)
    }

    /// Finds a column by its name: exactly, or else whatever the case.
    fn column(&self, name: &str) -> Vec<usize> {
        let find = |is_match: &dyn Fn(&str) -> bool| {
            let matches = self
                .cells
                .iter()
                .enumerate()
                .filter(|(_, cell)| is_match(cell.trim()));
            Vec::from_iter(matches.map(|(index, _)| index))
        };
        let exact = find(&|cell| cell == name);
        if exact.is_empty() {
            find(&|cell| cell.eq_ignore_ascii_case(name))
        } else {
            exact
        }
    }
}

fn is_numeric(cell: &str) -> bool {
    let digits = cell.trim().trim_start_matches('-');
    digits.starts_with(|c: char| c.is_ascii_digit())
}

/// The start of the table, for one delimiter.
#[derive(Debug)]
struct Layout {
    delimiter: u8,
    columns: usize,
    /// The header, or else the first event.
    first: Row,
    has_header: bool,
}

/// Passes each row to `add`, and returns the column names.
pub(super) fn read(
    text: &str,
    format: &InputFormat,
    notes: &mut Vec<String>,
    add: &mut dyn FnMut(Record) -> Result<(), InputError>,
) -> Result<Vec<String>, InputError> {
    let Some(layout) = detect(text, format)? else {
        return match format.header {
            Some(line @ 1..) => Err((
                format!("line {line} is not among its first {SAMPLE_ROWS} rows"),
                "correct --header",
            )),
            _ => Ok(Vec::new()),
        };
    };
    let key = format
        .key
        .as_deref()
        .map(|name| layout.require(name))
        .transpose()?;
    let time = match &format.time_field {
        Some(name) => Some(layout.require(name)?),
        None => layout.find(format.time_field())?,
    };
    let first_line = layout.first.line;
    let mut titles = 0;
    for row in rows(text, layout.delimiter) {
        titles += usize::from(row.line < first_line);
        if row.line < first_line + usize::from(layout.has_header) {
            continue;
        }
        // Only an open quote makes a row take in the end of the file.
        let content = &text[row.bytes.clone()];
        if content.contains('\n') && content.matches('"').count() % 2 == 1 {
            return Err((
                format!("line {} has a quote that is never closed", row.line),
                FIX_LINE,
            ));
        }
        let cell = |column: Option<usize>| {
            let cell = row.cells.get(column?)?.trim();
            (!cell.is_empty()).then(|| cell.to_owned())
        };
        add(Record {
            line: row.line,
            key: cell(key),
            time: cell(time),
            bytes: row.bytes,
        })?;
    }
    let header = match layout.has_header {
        true => format!("the header is line {first_line}"),
        false => "there is no header".to_owned(),
    };
    let columns = layout.columns;
    let delimiter = char::from(layout.delimiter);
    notes.push(format!(
        "read as CSV with {columns} columns, separated by {delimiter:?}; {header} (see --header)"
    ));
    notes.extend((titles > 0).then(|| format!("title lines skipped: {titles}")));
    Ok(layout.names())
}

fn rows(text: &str, delimiter: u8) -> impl Iterator<Item = Row> {
    let mut builder = ReaderBuilder::new();
    let builder = builder
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true);
    let mut reader = builder.from_reader(text.as_bytes());
    let mut end = 0;
    let mut counted = 0;
    let mut line = 1;
    let all = std::iter::from_fn(move || {
        let mut cells = StringRecord::new();
        // The text is valid UTF-8 and rows may differ in length, so nothing can fail.
        reader
            .read_record(&mut cells)
            .ok()
            .filter(|&has_row| has_row)?;
        let raw = &text[std::mem::replace(&mut end, reader.position().byte() as usize)..end];
        let start = end - raw.trim_start_matches('\n').len();
        line += text[std::mem::replace(&mut counted, start)..start]
            .matches('\n')
            .count();
        let bytes = start..start + raw.trim_matches('\n').len();
        Some(Row { line, bytes, cells })
    });
    all.filter(|row| row.filled() > 0)
}

/// Returns `None` if there are no rows.
fn detect(text: &str, format: &InputFormat) -> Result<Option<Layout>, InputError> {
    // Excel names the delimiter in a first line of this form.
    let stated = text
        .lines()
        .next()
        .and_then(|line| match line.trim_matches('"').as_bytes() {
            [b's', b'e', b'p', b'=', delimiter] => Some(*delimiter),
            _ => None,
        });
    let skipped = usize::from(stated.is_some());
    if let Some(delimiter) = format.delimiter.or(stated) {
        return Ok(Layout::infer(text, delimiter, skipped, format));
    }
    let mut layouts = Vec::from_iter(
        DELIMITERS
            .iter()
            .filter_map(|&it| Layout::infer(text, it, 0, format)),
    );
    // A wrong delimiter, such as a decimal comma, splits the data but not the header.
    let rank = |it: &Layout| {
        (
            !it.has_names(format),
            it.columns == 1,
            !it.has_header,
            it.first.line,
        )
    };
    layouts.sort_by_key(rank);
    if let [best, second, ..] = &layouts[..]
        && best.columns > 1
        && rank(best) == rank(second)
    {
        let [one, other] = [best, second].map(|it| {
            format!(
                "{:?} gives {} columns",
                char::from(it.delimiter),
                it.columns
            )
        });
        return Err((
            format!("its delimiter is ambiguous: {one}, and {other}"),
            "choose one with --delimiter",
        ));
    }
    Ok(layouts.into_iter().next())
}

impl Layout {
    fn infer(text: &str, delimiter: u8, skipped: usize, format: &InputFormat) -> Option<Layout> {
        let mut sample = Vec::from_iter(rows(text, delimiter).skip(skipped).take(SAMPLE_ROWS));
        let mut widths = BTreeMap::<usize, usize>::new();
        // Title rows are at the start, so the later half shows the table's width.
        sample[sample.len() / 2..]
            .iter()
            .for_each(|row| *widths.entry(row.cells.len()).or_default() += 1);
        let (columns, _) = widths.into_iter().max_by_key(|&(_, rows)| rows)?;
        let names = [format.key.as_deref(), Some(format.time_field())];
        let has_name = |row: &Row| {
            names
                .iter()
                .flatten()
                .any(|it| it.parse::<usize>().is_err() && !row.column(it).is_empty())
        };
        let named = match format.header {
            None => sample.iter().position(has_name),
            Some(0) => None,
            Some(line) => Some(sample.iter().position(|row| row.line == line)?),
        };
        // Spreadsheets pad a title with empty cells.
        let filled_max = sample.iter().map(Row::filled).max()?.min(columns);
        let is_full = |row: &Row| {
            let is_event =
                format.header.is_some() || is_numeric(&row.cells[0]) && row.cells.len() == columns;
            is_event || (row.cells.len() >= columns && 2 * row.filled() > filled_max)
        };
        let first = sample.swap_remove(named.or_else(|| sample.iter().position(is_full))?);
        Some(Layout {
            delimiter,
            columns: if named.is_some() {
                first.cells.len()
            } else {
                columns
            },
            has_header: named.is_some()
                || (format.header.is_none() && columns > 1 && !first.looks_like_data()),
            first,
        })
    }

    fn has_names(&self, format: &InputFormat) -> bool {
        let mut names = [&format.key, &format.time_field].into_iter().flatten();
        names.all(|name| self.require(name).is_ok())
    }

    fn names(&self) -> Vec<String> {
        let cells = self.first.cells.iter().filter(|_| self.has_header);
        cells.map(|cell| cell.trim().to_owned()).collect()
    }

    fn find(&self, name: &str) -> Result<Option<usize>, InputError> {
        match self.first.column(name)[..] {
            [column] if self.has_header => Ok(Some(column)),
            [one, other, ..] if self.has_header => Err((
                format!(
                    "{name:?} is ambiguous: it names columns {} and {}",
                    one + 1,
                    other + 1
                ),
                "give the column by its number",
            )),
            _ => Ok(name
                .parse()
                .ok()
                .filter(|it| (1..=self.columns).contains(it))
                .map(|it| it - 1)),
        }
    }

    fn require(&self, name: &str) -> Result<usize, InputError> {
        self.find(name)?.ok_or_else(|| {
            let why = match self.has_header {
                true => format!("it has no column {name:?}, only {:?}", self.names()),
                false => format!(
                    "it has no column {name:?}, since its {} columns have no header",
                    self.columns
                ),
            };
            (why, "give a column by its name or its number")
        })
    }
}
