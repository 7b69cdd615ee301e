//! The cost of a feature: Pelton with it over Pelton without it, in alternating runs.

mod atomic;
mod feed;

use std::path::Path;

use anyhow::Result;

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints the median of each figure without and with the feature, and that of their ratios.
fn compare<const N: usize>(
    names: [&str; N],
    rounds: usize,
    measure: impl Fn(bool) -> Result<[f64; N]>,
) -> Result<()> {
    let mut pairs = vec![[[0.0; N]; 2]; rounds];
    for (round, pair) in pairs.iter_mut().enumerate() {
        for side in [round % 2, 1 - round % 2] {
            pair[side] = measure(side == 1)?;
        }
    }
    for (index, name) in names.into_iter().enumerate() {
        let [without, with] =
            [0, 1].map(|side| median(pairs.iter().map(|it| it[side][index]).collect()));
        let ratio = median(pairs.iter().map(|it| it[1][index] / it[0][index]).collect());
        println!("| {name} | {without:.2} | {with:.2} | {ratio:.2} |");
    }
    Ok(())
}

pub(crate) fn run(rounds: usize, data: &Path) -> Result<()> {
    println!("| Figure | Without | With | Ratio |\n|---|--:|--:|--:|");
    let names = [
        "Stalled subscriber: thousand sends a second",
        "p50 of the healthy one, us",
        "Backlog memory at half time, MiB",
        "At the end, MiB",
    ];
    compare(names, rounds, feed::measure)?;
    compare(["Atomic write: p50 of one at a time, us"], rounds, |it| {
        atomic::one_at_a_time(it, data)
    })?;
    compare(["Four workers, thousand inputs a second"], rounds, |it| {
        atomic::four_workers(it, data)
    })
}
