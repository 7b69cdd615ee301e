//! The job queue's process.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// Turns a hang into a failure.
const PATIENCE: Duration = Duration::from_secs(120);

pub(crate) struct JobQueue {
    process: Child,
    lines: Receiver<String>,
}

impl JobQueue {
    pub(crate) fn start(dir: &Path) -> JobQueue {
        // A job aborts the process, which must leave no core dump.
        let mut process = Command::new("sh")
            .args([
                "-c",
                r#"ulimit -c 0 && exec "$0" "$1""#,
                env!("CARGO_BIN_EXE_job-queue"),
            ])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (stdout, (to, lines)) = (BufReader::new(process.stdout.take().unwrap()), channel());
        std::thread::spawn(move || stdout.lines().try_for_each(|it| to.send(it.unwrap())));
        JobQueue { process, lines }
    }

    /// The process may have aborted, which shows as the end of its output.
    pub(crate) fn send(&mut self, command: &str) {
        let _ = writeln!(self.process.stdin.as_ref().unwrap(), "{command}");
    }

    pub(crate) fn end_input(&mut self) {
        self.process.stdin = None;
    }

    /// Returns the next line, or `None` if the process has ended.
    pub(crate) fn line(&self) -> Option<String> {
        let line = self.lines.recv_timeout(PATIENCE);
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "the program hangs");
        line.ok()
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
    }

    pub(crate) fn wait(mut self) -> ExitStatus {
        self.process.wait().unwrap()
    }
}

impl Drop for JobQueue {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
