//! Reads one JSON object per line.

use serde_json::{Map, Value};

use super::record::{FIX_LINE, InputError, InputFormat, Record};
use crate::syntax::json_object;

/// Returns whether `text` is meant to be JSON, even if a comment or a bracket comes first.
pub(super) fn is_likely(text: &str) -> bool {
    let mut first_lines = text
        .lines()
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .take(5);
    // A title such as "[Report]" is not an array.
    let starts_array = |rest: &str| !rest.starts_with(char::is_alphabetic);
    text.trim_start()
        .strip_prefix('[')
        .is_some_and(starts_array)
        || first_lines.any(|it| it.starts_with('{'))
}

/// Passes each line to `add`, and returns the fields of the first.
pub(super) fn read(
    text: &str,
    format: &InputFormat,
    notes: &mut Vec<String>,
    add: &mut dyn FnMut(Record) -> Result<(), InputError>,
) -> Result<Vec<String>, InputError> {
    let mut start = 0;
    let mut blank = 0;
    let mut fields = None;
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let content = line.strip_suffix('\n').unwrap_or(line);
        let bytes = start..start + content.len();
        start += line.len();
        if content.trim().is_empty() {
            blank += 1;
            continue;
        }
        let object = object(number, content)?;
        fields.get_or_insert_with(|| object.keys().cloned().collect());
        add(Record {
            line: number,
            bytes,
            key: format.key.as_ref().and_then(|name| field(&object, name)),
            time: field(&object, format.time_field()),
        })?;
    }
    notes.extend((blank > 0).then(|| format!("blank lines skipped: {blank}")));
    Ok(fields.unwrap_or_default())
}

fn object(number: usize, line: &str) -> Result<Map<String, Value>, InputError> {
    json_object(line).map_err(|cause| {
        let why = format!("line {number} is not a JSON object: {cause}");
        match line.trim() {
            "{" => (why, "put each object on one line, as `jq -c .` does"),
            line if line.starts_with('[') => {
                (why, "put each object on one line, as `jq -c '.[]'` does")
            }
            _ => (why, FIX_LINE),
        }
    })
}

/// Returns a field as text, unless it is null. `a.b` is the field `b` of `a`, unless a field has that
/// whole name.
fn field(object: &Map<String, Value>, name: &str) -> Option<String> {
    match object.get(name) {
        Some(Value::String(text)) => Some(text.clone()),
        Some(Value::Null) => None,
        Some(other) => Some(other.to_string()),
        None => {
            let (outer, inner) = name.split_once('.')?;
            field(object.get(outer)?.as_object()?, inner)
        }
    }
}
