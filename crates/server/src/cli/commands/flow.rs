//! `pelton bench flow`: shows the scenes of exact flow control.

use pelton_load::FlowOptions;

use super::bench::watched;
use crate::cli::{
    args::Flow,
    outcome::{Failure, print},
};

pub(crate) fn run(flow: &Flow) -> Result<(), Failure> {
    let options = FlowOptions {
        scene: flow.scene,
        dir: flow.dir.clone(),
    };
    let report = watched(|watch| pelton_load::flow(&options, watch))?;
    match flow.json {
        true => print(&report.json())?,
        false => print(&report.table())?,
    }
    match report.holds() {
        true => Ok(()),
        false => Err(Failure::Told),
    }
}
