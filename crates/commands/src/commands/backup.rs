//! `pelton backup`: has a running server write a backup.

use pelton_client::Method;
use pelton_load::text::printable;
use serde::Deserialize;
use serde_json::json;

use crate::args::Backup;
use crate::outcome::{CliError, json_line, print};

/// The response of `/pelton/backup`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    path: String,
    files: u64,
    bytes: u64,
    pause_ns: u64,
    took_ns: u64,
}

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
    // The duration depends on the data.
    let client = args.admin.client()?.with_timeout(None);
    let body = json!({ "path": path }).to_string();
    let text = client.call(Method::POST, "/pelton/backup", &body)?;
    if args.json {
        return print(&json_line(text));
    }
    let report: Report = client.parse(&text)?;
    print(&format!(
        "wrote {} files, {:.1} MiB, to {} in {:.1} s; writes paused for {:.1} ms\n",
        report.files,
        report.bytes as f64 / f64::from(1 << 20),
        printable(&report.path),
        report.took_ns as f64 / 1e9,
        report.pause_ns as f64 / 1e6,
    ))
}
