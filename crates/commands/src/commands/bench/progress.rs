//! Shows a benchmark's progress on standard error, and writes its interval log.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::Path;
use std::thread;

use indicatif::{ProgressBar, ProgressStyle};
use pelton_load::text::printable;
use pelton_load::{IntervalLog, LoadError, Watch};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::files::write_failed;
use crate::outcome::CliError;
use crate::signals::stop_flag;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Progress {
    Quiet,
    /// One line that is redrawn, on a terminal only.
    Status,
    /// That, and a line for each second.
    Seconds,
    /// A line for each step.
    Steps,
}

/// Runs a benchmark. Ctrl-C stops it gracefully.
pub(in crate::commands) fn watch<T>(
    progress: Progress,
    hlog: Option<&Path>,
    run: impl FnOnce(&Watch<'_>) -> Result<T, LoadError>,
) -> Result<T, CliError> {
    // There is no ticker thread, which would disturb the measurement.
    let status = match progress {
        Progress::Status | Progress::Seconds => ProgressBar::new_spinner(),
        Progress::Quiet | Progress::Steps => ProgressBar::hidden(),
    };
    if let Ok(style) = ProgressStyle::with_template("[{elapsed}] {wide_msg}") {
        status.set_style(style);
    }
    let print = |line: &str| status.suspend(|| _ = writeln!(io::stderr(), "{line}"));
    let show = |message: &str| match progress {
        Progress::Steps => print(message),
        _ => status.set_message(message.to_owned()),
    };
    let (sender, intervals) = crossbeam_channel::unbounded();
    let watch = Watch {
        progress: &show,
        // If a second signal kills the run, the next run removes its directory.
        stop: stop_flag(&[SIGINT, SIGTERM, SIGHUP])?,
        intervals: Some(sender),
    };
    let (result, written) = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut log = None;
            for interval in intervals {
                let group = interval
                    .group
                    .as_deref()
                    .map(|it| format!("  {}", printable(it)));
                let line = interval.point.line() + &group.unwrap_or_default();
                match progress {
                    Progress::Seconds if interval.point.is_whole() => print(&line),
                    Progress::Status => status.set_message(line),
                    _ => {}
                }
                // Created only now, so that a run that fails to start leaves an older log alone.
                if let (Some(path), None) = (hlog, &log) {
                    let file = OpenOptions::new()
                        .write(true)
                        .create(true)
                        .truncate(true)
                        .open(path)?;
                    log = Some(IntervalLog::new(file));
                }
                log.as_mut().map_or(Ok(()), |log| log.write(&interval))?;
            }
            let is_missing = hlog.is_some() && log.is_none();
            is_missing
                .then(|| io::Error::other("this scenario records no intervals"))
                .map_or(Ok(()), Err)
        });
        let result = run(&watch);
        drop(watch);
        (result, writer.join().expect("it does not panic"))
    });
    status.finish_and_clear();
    let result = result?;
    // The results are still worth printing.
    if let (Some(path), Err(error)) = (hlog, written) {
        crate::outcome::warn(&write_failed(path, &error));
    }
    Ok(result)
}
