//! Explains syntax errors in the JSON and TOML that people write.
//!
//! Text that was copied from a web page or a word processor has characters that look like a space or
//! a quote. A parser then describes a mistake that its user cannot see.

use serde_json::{Map, Value};

use crate::text::is_unprintable;

/// Describes the first such character of a line, outside its strings and its comment, or a
/// Markdown fence that was copied along.
#[must_use]
pub fn paste_error(line: &str) -> Option<String> {
    if line.trim_start().starts_with("```") {
        return Some("the Markdown fence ``` must be removed".into());
    }
    let mut quote = None;
    let mut chars = line.chars().zip(1..);
    while let Some((c, column)) = chars.next() {
        match (quote, c) {
            (Some('"'), '\\') => _ = chars.next(),
            (Some(open), _) => quote = (c != open).then_some(open),
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') => break,
            (None, _) => {
                if let Some((what, remedy)) = describe(c) {
                    let code = u32::from(c);
                    return Some(format!(
                        "{what} (U+{code:04X}) at column {column} must be {remedy}"
                    ));
                }
            }
        }
    }
    None
}

fn describe(c: char) -> Option<(&'static str, &'static str)> {
    Some(match c {
        ' ' | '\t' | '\r' | '\n' => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("the no-break space", "a plain space"),
        '\u{2018}'..='\u{201f}' | '«' | '»' => ("the typographic quote", "a plain \""),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("the typographic dash", "a plain -"),
        _ if is_unprintable(c) => ("the invisible character", "removed"),
        _ if c.is_whitespace() => ("the special space", "a plain space"),
        _ => return None,
    })
}

/// Returns the cause and the column of an error in `text`, without its line number.
pub(crate) fn json_cause(text: &str, error: &serde_json::Error) -> String {
    let line = text
        .lines()
        .nth(error.line().saturating_sub(1))
        .unwrap_or_default();
    if text.trim().is_empty() {
        return "it is empty".into();
    }
    let rest = line
        .get(error.column().saturating_sub(1)..)
        .unwrap_or_default();
    if ["//", "/*", "#"].iter().any(|it| rest.starts_with(it)) {
        return "JSON has no comments".into();
    }
    paste_error(line).unwrap_or_else(|| {
        let message = error.to_string();
        let what = message.split(" at line ").next().unwrap_or(&message);
        // The parser counts bytes, and an editor characters.
        let before = line
            .char_indices()
            .take_while(|&(at, _)| at < error.column());
        format!("{what} at column {}", before.count())
    })
}

/// Parses a line of JSON Lines.
///
/// # Errors
/// With the reason why it is not an object.
pub fn json_object(line: &str) -> Result<Map<String, Value>, String> {
    match serde_json::from_str(line) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(other) => Err(format!("it is {}", json_type(&other))),
        Err(_) if line.trim_start().starts_with('[') => Err("it starts an array".into()),
        Err(error) => Err(json_cause(line, &error)),
    }
}

/// Names the type of a value, with its article.
#[must_use]
pub fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "text",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookalike_counts_only_outside_strings_and_comments() {
        for (line, expected) in [
            ("a =\u{a0}1", "no-break space (U+00A0) at column 4"),
            ("a = “b”", "typographic quote (U+201C) at column 5"),
            (
                "a = 'é\\'\u{200b}",
                "invisible character (U+200B) at column 9",
            ),
        ] {
            assert!(paste_error(line).unwrap().contains(expected), "{line}");
        }
        assert_eq!(paste_error("a = \"\\\"\u{a0}'\" # “b”"), None);
    }
}
