//! The results, as a Markdown table and as a plot.

mod plot;
mod table;

pub use plot::plot;
pub use table::table;

use pelton_overview::Measured;

use crate::options::Name;

/// The results of one peer.
pub struct Row {
    pub name: Name,
    pub label: String,
    pub idle: Results,
    pub busy: Results,
}

pub struct Results {
    pub latency: Measured,
    pub stream: Measured,
}

/// Returns the title and rows of each group that has any.
fn groups(rows: &[Row]) -> Vec<(&'static str, Vec<&Row>)> {
    let (durable, in_process) = rows.iter().partition(|row| row.name.is_durable());
    let mut groups: Vec<(_, Vec<_>)> = vec![
        ("In process, 64 B, to delivery", in_process),
        ("Synced to disk, 256 B, to receipt", durable),
    ];
    groups.retain(|(_, rows)| !rows.is_empty());
    groups
}

/// Formats `value` with about three digits, in the largest of `units`, each 1,000 of the last.
fn scaled(mut value: f64, units: &[&str]) -> String {
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < units.len() {
        (value, unit) = (value / 1_000.0, unit + 1);
    }
    let decimals = usize::from(value < 99.95) + usize::from(value < 9.995);
    format!("{value:.decimals$}{}", units[unit])
}

const TIME_UNITS: [&str; 4] = [" ns", " us", " ms", " s"];
