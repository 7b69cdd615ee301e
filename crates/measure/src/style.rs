//! ANSI styles. The binary strips them unless it writes to a terminal.

/// Headings and results.
pub const BOLD: &str = "\x1b[1m";
/// Column names and explanations.
pub const DIM: &str = "\x1b[2m";
/// The details of a failure.
pub const RED: &str = "\x1b[31m";
/// A failure.
pub const BOLD_RED: &str = "\x1b[1;31m";
/// A passed check.
pub const GREEN: &str = "\x1b[32m";
/// A warning.
pub const YELLOW: &str = "\x1b[33m";
/// Ends any style.
pub const PLAIN: &str = "\x1b[0m";
