//! A scene, which is a row of Pelton and a row of its peer, and how a name selects scenes.

use std::fmt;

use crate::error::RunError;
use crate::row::{Round, Row};
use crate::runner::{Measured, Plan, measure, verdict};
use crate::setup::Setup;
use crate::watch::Watch;

/// A row of Pelton, and that of its peer.
pub struct Scene {
    /// `GROUP`, or `GROUP.MEMBER`.
    name: String,
    rows: [Row<'static>; 2],
}

impl fmt::Debug for Scene {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Scene {
    /// Pairs two functions that each run a round, and return the same kinds of readings.
    pub fn new(
        name: &str,
        pelton: impl Fn(&Setup) -> super::Result<Round> + 'static,
        peer: impl Fn(&Setup) -> super::Result<Round> + 'static,
    ) -> Scene {
        Scene {
            name: name.to_owned(),
            rows: [
                Row::new(format!("Pelton in {name}"), pelton),
                Row::new(format!("the peer in {name}"), peer),
            ],
        }
    }

    /// Returns the name that selects this scene alone.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn group(&self) -> &str {
        self.name.split_once('.').map_or(&self.name, |it| it.0)
    }

    /// Returns the rounds of Pelton and of the peer, which has none if the plan leaves it out.
    pub(crate) fn measure(
        &self,
        plan: &Plan,
        watch: &Watch<'_>,
    ) -> Result<[Measured; 2], RunError> {
        let sides = if plan.pelton_only { 1 } else { 2 };
        let measured = measure(&self.rows[..sides], plan, watch);
        verdict(&measured)?;
        let mut measured = measured.into_iter();
        Ok([(); 2].map(|()| measured.next().unwrap_or_default()))
    }
}

/// Keeps the scenes that `names` select. No names, or `all`, select every scene.
///
/// A name selects the scene or the group that has it. If there is none, it is a prefix.
///
/// # Errors
/// If a name selects nothing. The error lists the known names.
pub fn select(mut scenes: Vec<Scene>, names: &[String]) -> Result<Vec<Scene>, RunError> {
    let mut selected = Vec::new();
    for name in names {
        let has_name =
            |scene: &&Scene| ["all", &scene.name, scene.group()].contains(&name.as_str());
        let mut found = Vec::from_iter(scenes.iter().filter(has_name));
        if found.is_empty() && !name.is_empty() {
            found.extend(scenes.iter().filter(|scene| scene.name.starts_with(name)));
        }
        if found.is_empty() {
            let known = Vec::from_iter(scenes.iter().map(|scene| scene.name.as_str()));
            return Err(RunError::Options {
                why: format!("no scene is named {name:?}; there are {}", known.join(", ")),
                remedy: "give one of these, its beginning, or all",
            });
        }
        selected.extend(found.into_iter().map(|scene| scene.name.clone()));
    }
    scenes.retain(|scene| names.is_empty() || selected.contains(&scene.name));
    Ok(scenes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(names: &[&str]) -> Result<String, RunError> {
        let scenes = ["a.x", "a.xy", "a.z", "ab.x", "cd", "ce"];
        let scenes =
            scenes.map(|name| Scene::new(name, |_| Ok(Round::default()), |_| Ok(Round::default())));
        let names = Vec::from_iter(names.iter().map(|&it| it.to_owned()));
        Ok(format!("{:?}", select(scenes.into(), &names)?))
    }

    #[test]
    fn a_name_selects_a_scene_or_a_group_and_is_otherwise_a_prefix() {
        assert_eq!(selected(&["a.x"]).unwrap(), "[a.x]");
        assert_eq!(
            selected(&["ce", "a", "a.z"]).unwrap(),
            "[a.x, a.xy, a.z, ce]"
        );
        assert_eq!(selected(&["c"]).unwrap(), "[cd, ce]");
        for all in [&["all"][..], &[]] {
            assert_eq!(selected(all).unwrap(), "[a.x, a.xy, a.z, ab.x, cd, ce]");
        }
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_known_ones() {
        for unknown in ["x", "ab.z", ""] {
            let error = selected(&["a", unknown]).unwrap_err().to_string();
            assert!(error.contains(&format!("{unknown:?}")), "{error}");
            assert!(error.contains("ab.x, cd"), "{error}");
        }
    }
}
