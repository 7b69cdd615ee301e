//! Tables, plots and colours, for the reports and for the binary's other commands.

mod plot;

pub use pelton_measure::{Table, style, table};
pub use plot::{Curve, Panel, Plot, Scale};

/// Escapes text for HTML or SVG content and double-quoted attributes. Control characters other than
/// line breaks are spelled out, because a browser obeys those that reorder text.
pub(crate) fn escape(text: &str) -> String {
    let lines = Vec::from_iter(text.split('\n').map(crate::text::printable));
    lines
        .join("\n")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    #[test]
    fn markup_and_control_characters_are_escaped() {
        assert_eq!(super::escape("<a\u{202e}\nb"), "&lt;a\\u{202e}\nb");
    }
}
