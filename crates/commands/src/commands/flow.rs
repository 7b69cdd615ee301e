//! `pelton bench flow`: demonstrates exact flow control.

use pelton_load::FlowOptions;

use super::bench::progress::{Progress, watch};
use crate::{
    args::Flow,
    outcome::{CliError, print},
};

pub(crate) fn run(flow: &Flow) -> Result<(), CliError> {
    let options = FlowOptions {
        scene: flow.scene,
        dir: flow.dir.clone(),
    };
    let report = watch(Progress::Status, None, |watch| {
        pelton_load::flow(&options, watch)
    })?;
    match flow.json {
        true => print(&report.json())?,
        false => print(&report.table())?,
    }
    match report.holds() {
        true => Ok(()),
        false => Err(CliError::Reported),
    }
}
