//! The command line of `pelton bench flow`.

use std::path::PathBuf;

use clap::builder::{PossibleValue, TypedValueParser};
use pelton_load::Scene;

/// Runs scenes about permits, batches, debt and rate limits on an in-process engine, and compares
/// each with accounting that counts an entry as one message. Scenes with the clock "set" are
/// deterministic; those with "real" take a few seconds.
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
