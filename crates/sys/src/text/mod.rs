//! Makes the text of users safe for terminals and logs.

mod secrets;

use std::borrow::Cow;

pub use secrets::{
    HIDDEN_PATH, REDACTED, argument_without_secrets, make_absolute_unless_secret, shown_path,
    without_secrets,
};

/// Returns whether `c` could move a terminal's cursor, start an escape sequence or reorder a line, or
/// is invisible and so makes different names look the same.
///
/// Besides the controls and the line separators, these are Unicode's default ignorable code points
/// without the variation selectors, and the format characters that enclose annotations or lay out
/// scripts. The status page has the same list.
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}'
            | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{3164}' | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}'
            | '\u{13430}'..='\u{1343f}' | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e00ff}' | '\u{e01f0}'..='\u{e0fff}')
}

/// Replaces [unprintable](is_unprintable) characters by escapes such as `\n` and `\u{1b}`.
///
/// A zero-width joiner or non-joiner is kept between two printable characters outside ASCII, because
/// emoji and scripts such as Persian are spelled with them.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return text.into();
    }
    let can_join = |c: Option<char>| c.is_some_and(|c| !c.is_ascii() && !is_unprintable(c));
    let mut escaped = String::new();
    for (at, c) in text.char_indices() {
        let joins = matches!(c, '\u{200c}' | '\u{200d}')
            && can_join(text[..at].chars().next_back())
            && can_join(text[at..].chars().nth(1));
        match is_unprintable(c) && !joins {
            true => escaped.extend(c.escape_default()),
            false => escaped.push(c),
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        let escaped = printable("é\"\x1b[2J\n\u{9b}\u{202e}");
        assert_eq!(escaped, r#"é"\u{1b}[2J\n\u{9b}\u{202e}"#);
    }

    #[test]
    fn invisible_characters_are_escaped_unless_they_join_letters_or_emoji() {
        for c in
            "\u{ad}\u{61c}\u{200b}\u{200d}\u{200f}\u{2060}\u{2067}\u{3164}\u{feff}\u{e0041}".chars()
        {
            assert_eq!(
                printable(&format!("a{c}é")),
                format!("a{}é", c.escape_unicode())
            );
        }
        let spelled = "👩\u{200d}🔬 ❤\u{fe0f} می\u{200c}روم e\u{301} 注文";
        assert_eq!(printable(spelled), spelled);
        assert_eq!(printable("é\u{200d}\u{200d}é"), r"é\u{200d}\u{200d}é");
    }
}
