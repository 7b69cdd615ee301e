//! Pelton in place of a channel, with default options and the calls of the README.

mod by_hand;
mod channels;
mod checks;
mod features;
mod list;
mod measures;
mod pipeline;

use std::path::Path;

use anyhow::{Context as _, Result};

use self::list::Row;
pub use self::list::select;
use self::measures::Figure;

/// Prints the median of each row's rounds, and that of their ratios.
pub fn run(rows: &[Row], rounds: u32, pelton_only: bool, dir: &Path) -> Result<()> {
    println!("| Scene | Pelton | Peer | Ratio | Pelton p99 | Peer p99 |");
    println!("|---|--:|--:|--:|--:|--:|");
    for Row { name, pelton, peer } in rows {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            ours.push(pelton(dir).with_context(|| format!("measuring Pelton in {name}"))?);
            if !pelton_only {
                theirs.push(peer(dir).with_context(|| format!("measuring the peer in {name}"))?);
            }
        }
        let ratios = ours.iter().zip(&theirs).map(|(a, b)| a.value / b.value);
        let ratio = median(ratios).map_or(String::new(), |ratio| match ratio < 0.1 {
            true => format!("{ratio:.3}"),
            false => format!("{ratio:.2}"),
        });
        let ([ours, our_p99], [theirs, their_p99]) = (cells(&ours), cells(&theirs));
        println!("| `{name}` | {ours} | {theirs} | {ratio} | {our_p99} | {their_p99} |");
    }
    Ok(())
}

/// Formats the median of the rounds' values and that of their p99. What was not measured is blank.
fn cells(rounds: &[Figure]) -> [String; 2] {
    let value = median(rounds.iter().map(|it| it.value));
    let p99 = median(rounds.iter().filter_map(|it| it.p99));
    [value, p99].map(|it| it.map_or(String::new(), |it| format!("{it:.2} {}", rounds[0].unit)))
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut all = Vec::from_iter(values);
    all.sort_by(f64::total_cmp);
    let upper = all.get(all.len() / 2)?;
    Some(upper.midpoint(all[(all.len() - 1) / 2]))
}
