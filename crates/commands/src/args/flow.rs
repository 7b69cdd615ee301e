//! The command line of `pelton bench flow`.

use std::path::PathBuf;

use clap::builder::{PossibleValue, TypedValueParser};
use pelton_load::Scene;

/// Runs scenes about permits, rate limits and throttle counters on an in-process engine with a
/// simulated clock, and compares each with accounting that counts an entry as one message.
///
/// The exit code is 1 if a result differs from the expected value.
#[derive(Debug, clap::Args)]
pub(crate) struct Flow {
    /// Shows one scene (default: all)
    #[arg(long, value_name = "NAME", value_parser = scene_parser(), ignore_case = true)]
    pub(crate) scene: Option<Scene>,

    /// Prints the results as JSON in place of the table
    #[arg(long)]
    pub(crate) json: bool,

    /// Existing directory for the run's temporary data (default: the current one)
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
}

fn scene_parser() -> impl TypedValueParser<Value = Scene> {
    super::values::one_of(Scene::ALL.map(|it| (PossibleValue::new(it.name()).help(it.help()), it)))
}
