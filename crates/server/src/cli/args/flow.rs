//! The command line of `pelton bench flow`.

use std::path::PathBuf;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use pelton_load::Scene;

/// Permits, batches, debt and rate limits, scene by scene on an engine inside this process, and the
/// same input played by the old rule, which takes messages for entries. Scenes on the clock "set" turn
/// it themselves and give the same at every run; those on "real" take some seconds.
///
/// The exit code is 1 if a figure is not what it must be.
#[derive(Debug, clap::Args)]
pub(crate) struct Flow {
    /// Shows one scene (default: all)
    #[arg(long, value_name = "NAME", value_parser = scene_parser())]
    pub(crate) scene: Option<Scene>,

    /// Prints all figures as one JSON object in place of the table
    #[arg(long)]
    pub(crate) json: bool,

    /// Existing directory in which the run makes one of its own, which it removes (default: the current)
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
}

fn scene_parser() -> impl TypedValueParser<Value = Scene> {
    let values = Scene::ALL.map(|scene| PossibleValue::new(scene.name()).help(scene.help()));
    PossibleValuesParser::new(values).map(|name| {
        let mut all = Scene::ALL.into_iter();
        let found = all.find(|scene| scene.name() == name);
        found.expect("only names of scenes pass")
    })
}
