//! `pelton backup`: has a running server or program write a backup.

use pelton_control::protocol::Request;
use pelton_control::report;
use pelton_load::text::printable;

use super::source::Source;
use crate::args::Backup;
use crate::outcome::{CliError, json_line, print};

pub(crate) fn run(args: &Backup) -> Result<(), CliError> {
    let path = std::path::absolute(&args.destination).map_err(|error| {
        CliError::Usage(format!(
            "the destination {:?} cannot be used: {error}",
            args.destination
        ))
    })?;
    let Some(path) = path.to_str() else {
        return Err(CliError::Usage(format!(
            "the destination {path:?} is not UTF-8"
        )));
    };
    let source = Source::new(&args.source)?;
    let text = source.call(&Request::Backup { path: path.into() })?;
    if args.json {
        return print(&json_line(text));
    }
    let report: report::Backup = source.parse(&text)?;
    print(&format!(
        "wrote {} files, {:.1} MiB, to {} in {:.1} s; writes paused for {:.1} ms\n",
        report.files,
        report.bytes as f64 / f64::from(1 << 20),
        printable(&report.path),
        report.took_ns as f64 / 1e9,
        report.pause_ns as f64 / 1e6,
    ))
}
