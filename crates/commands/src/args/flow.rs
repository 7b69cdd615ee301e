//! The command line of `pelton bench flow`.

use std::path::PathBuf;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use pelton_load::Scene;

/// Runs scenes about permits, batches, debt and rate limits on an in-process engine, and compares
/// each with accounting that counts an entry as one message. Scenes with the clock "set" are
/// deterministic; those with "real" take a few seconds.
///
/// The exit code is 1 if a result differs from the expected value.
#[derive(Debug, clap::Args)]
pub(crate) struct Flow {
    /// Shows one scene (default: all)
    #[arg(long, value_name = "NAME", value_parser = scene_parser())]
    pub(crate) scene: Option<Scene>,

    /// Prints the results as JSON in place of the table
    #[arg(long)]
    pub(crate) json: bool,

    /// Existing directory for the run's temporary data (default: the current one)
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
}

fn scene_parser() -> impl TypedValueParser<Value = Scene> {
    let values = Scene::ALL.map(|scene| PossibleValue::new(scene.name()).help(scene.help()));
    PossibleValuesParser::new(values).map(|name| {
        let mut all = Scene::ALL.into_iter();
        let found = all.find(|scene| scene.name() == name);
        found.expect("the parser accepts only known scenes")
    })
}
