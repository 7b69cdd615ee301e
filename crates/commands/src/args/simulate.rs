//! The command line of `pelton simulate`.

use std::path::PathBuf;

use clap::builder::{PossibleValue, TypedValueParser};
use pelton_balance::simulate::scenarios;

/// The worked example with divisible load, which is not among the library's scenarios.
pub(crate) const ISSUE: &str = "issue-18173";

#[derive(Debug, clap::Args)]
#[command(after_long_help = HELP, after_help = "Your own loads and examples: pelton simulate --help")]
pub(crate) struct Simulate {
    /// Scenario to simulate (default: S0)
    #[arg(value_name = "SCENARIO", value_parser = scenario_parser(), ignore_case = true, conflicts_with = "input")]
    pub(crate) scenario: Option<String>,

    /// Simulates your own loads from a TOML file
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,

    /// Balancing strategy (default: pair-fill)
    #[arg(long, value_name = "S", value_parser = strategy_parser(), ignore_case = true)]
    pub(crate) strategy: Option<String>,

    /// Compares all strategies
    #[arg(long, conflicts_with = "strategy")]
    pub(crate) compare: bool,

    /// Seed of the noise, in scenarios that have some
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,

    /// Writes every round as one JSON object
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Writes a chart of each shard's load per round
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
}

/// Names and help texts, in the order of `Strategy::NAMES`.
const STRATEGIES: [[&str; 2]; 11] = [
    [
        "threshold",
        "sheds when a smoothed score exceeds the mean; a random shard receives",
    ],
    ["threshold-fresh", "threshold without smoothing"],
    [
        "threshold-lower",
        "threshold, and the highest sheds when one is far under the mean",
    ],
    [
        "uniform",
        "compares the highest message rate with the lowest",
    ],
    ["overload", "any shard above 85 points sheds"],
    [
        "multi-hit",
        "levels all shards after one round 40 from the mean, or five rounds 10 from it",
    ],
    [
        "multi-hit-3",
        "after three rounds 10 above the mean, moves half the gap to the lowest",
    ],
    [
        "avg",
        "pairs the highest with the lowest and moves half their gap",
    ],
    ["avg-0.2", "avg with a fifth of the gap"],
    [
        "transfer",
        "deviation of averaged scores, small units first, with swaps",
    ],
    [
        "pair-fill",
        "triggers on pair gaps and fills all shards below the mean; reports hot units",
    ],
];

const HELP: &str = "\
Your own loads, --input loads.toml:
  title = \"orders is hot\"    # optional, as are the next two
  rounds = 240               # length of the simulation
  report_lag = 0             # age of load reports, in rounds

  [[shard]]                  # one for each shard
  units = [40, 20.5, 2]      # load of each of its topics, in points
  foreign = 10               # optional: load that cannot move

  [[shard]]                  # without units: it has just joined

  [spike]                    # optional: the topics of a shard grow for some rounds
  shard = 0                  # counted from 0
  factor = 1.6
  first_round = 10
  rounds = 3

  # [noise]                  # instead of a spike: scales each shard's load by
  # amplitude = 0.2          # a random factor from 0.8 to 1.2 in each round

Examples:
  pelton simulate issue-18173
  pelton simulate --compare
  pelton simulate S2b --strategy multi-hit --svg s2b.svg
  pelton simulate --input loads.toml --compare --json all.json";

/// Returns the name and title of every scenario.
pub(crate) fn names() -> Vec<[String; 2]> {
    let issue = "pulsar#18173 step by step: history moves 182 points for an excess of 40";
    let issue = [ISSUE.into(), issue.into()];
    let named = scenarios().into_iter().map(|s| [s.name, s.title]);
    [issue].into_iter().chain(named).collect()
}

fn scenario_parser() -> impl TypedValueParser<Value = String> {
    let names = names().into_iter();
    name_parser(names.map(|[name, title]| PossibleValue::new(name).help(title)))
}

fn strategy_parser() -> impl TypedValueParser<Value = String> {
    let hidden = PossibleValue::new("avg-pair-keyed").hide(true);
    let named = STRATEGIES.map(|[name, help]| PossibleValue::new(name).help(help));
    name_parser(named.into_iter().chain([hidden]))
}

/// Gives a name as it is spelled here, in whichever case it was typed.
fn name_parser(
    names: impl Iterator<Item = PossibleValue>,
) -> impl TypedValueParser<Value = String> {
    super::values::one_of(names.map(|it| (it.clone(), it.get_name().to_owned())))
}

#[cfg(test)]
mod tests {
    use pelton_balance::Strategy;

    use super::*;

    #[test]
    fn every_strategy_and_scenario_that_is_accepted_exists() {
        let strategies = Strategy::NAMES.into_iter().chain(["avg-pair-keyed"]);
        strategies.for_each(|name| assert!(Strategy::named(name).is_some(), "{name}"));
        assert_eq!(STRATEGIES.map(|[name, _]| name), Strategy::NAMES);
        assert_eq!(names().len(), scenarios().len() + 1);
    }
}
