//! Renders the flow report as an aligned Markdown table or as JSON.

use std::fmt::Write as _;

use serde_json::json;

use super::{Figure, FlowReport};
use crate::render::Table;
use crate::render::style::{BOLD_RED, GREEN, PLAIN};

const HEAD: [&str; 5] = ["scene", "measured", "must be", "Pelton", "old rule"];

impl FlowReport {
    /// Renders one row per figure and a summary line, with ANSI colours.
    #[must_use]
    pub fn table(&self) -> String {
        let mut out = self.figures_table().markdown();
        let figures = || self.scenes.iter().flat_map(|result| &result.figures);
        let hold = figures().filter(|figure| figure.holds()).count();
        let all = figures().count();
        let colour = if hold == all { GREEN } else { BOLD_RED };
        let _ = writeln!(out, "\n{colour}{hold} of {all} figures hold{PLAIN}");
        if self.interrupted {
            let _ = writeln!(
                out,
                "{BOLD_RED}interrupted: some scenes were not run{PLAIN}"
            );
        }
        out
    }

    /// Renders the report as a JSON object.
    #[must_use]
    pub fn json(&self) -> String {
        let scenes = self.scenes.iter().map(|result| {
            let figures = result.figures.iter().map(|figure| {
                json!({
                    "what": figure.what, "must": figure.expected, "pelton": figure.pelton,
                    "oldRule": figure.old, "holds": figure.holds(),
                })
            });
            json!({
                "scene": result.scene, "clock": "set",
                "figures": figures.collect::<Vec<_>>(),
            })
        });
        let report = json!({
            "schema": 1, "holds": self.holds(), "interrupted": self.interrupted,
            "scenes": scenes.collect::<Vec<_>>(),
        });
        format!("{report:#}\n")
    }

    fn figures_table(&self) -> Table<5> {
        let mut table = Table::new(HEAD);
        for result in &self.scenes {
            for (index, figure) in result.figures.iter().enumerate() {
                let scene = if index == 0 { result.scene.name() } else { "" };
                let style = if figure.holds() { "" } else { BOLD_RED };
                table.styled_row(style, row(scene, figure));
            }
        }
        table
    }
}

/// Returns the cells below [`HEAD`].
pub(super) fn row(scene: &str, figure: &Figure) -> [String; 5] {
    let old = figure.old.as_ref();
    let broken = if figure.holds() { "" } else { " BROKEN" };
    [
        scene.to_owned(),
        figure.what.clone(),
        figure.expected.to_string(),
        format!("{}{broken}", figure.pelton),
        old.map_or("-".to_owned(), ToString::to_string),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::{Expected, Scene, SceneResult};
    use super::*;

    fn report(pelton: u64) -> FlowReport {
        let figure = Figure::new("entries read", Expected::be(1_u64), pelton, 500_u64);
        let result = SceneResult {
            scene: Scene::Permits,
            figures: vec![figure],
        };
        FlowReport {
            scenes: vec![result],
            interrupted: false,
        }
    }

    #[test]
    fn table_is_markdown_and_marks_failures() {
        let table = report(1).table();
        let rows: Vec<&str> = table.lines().collect();
        assert_eq!(
            rows[1],
            "| ------- | ------------ | ------- | ------ | -------- |"
        );
        assert_eq!(
            rows[2],
            "| permits | entries read | 1       | 1      | 500      |"
        );
        assert!(table.contains("1 of 1 figures hold"));
        assert!(report(1).holds());

        let broken = report(2);
        assert!(!broken.holds());
        assert!(broken.table().contains("2 BROKEN"));
        assert!(broken.table().contains("0 of 1 figures hold"));
    }

    #[test]
    fn json_values_are_numeric() {
        let json: serde_json::Value = serde_json::from_str(&report(2).json()).unwrap();
        let figure = &json["scenes"][0]["figures"][0];
        assert_eq!(
            (&figure["pelton"], &figure["oldRule"]),
            (&json!(2), &json!(500))
        );
        assert_eq!(figure["must"], json!({ "be": 1 }));
        assert_eq!(
            (&figure["holds"], &json["holds"]),
            (&json!(false), &json!(false))
        );
    }
}
