//! Tables, plots and colours, for the reports and for the binary's other commands.

pub mod style;

mod plot;
mod table;

pub use plot::{Curve, Panel, Plot, Scale};
pub use table::{Table, table};

/// Escapes text for HTML or SVG content and double-quoted attributes.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
