//! A server's process.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Lines of its output that are shown if a server does not start.
const LOG_LINES: usize = 30;

/// Killed on drop, and when this process dies.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Runs `program` in the directory `dir`.
    pub fn spawn(
        program: &Path,
        args: impl IntoIterator<Item = impl AsRef<OsStr>>,
        dir: &Path,
    ) -> Result<Process> {
        let log = dir.join("output.log");
        let output = File::create(&log)?;
        // A paused server would not react to Ctrl-C.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .arg(program)
            .args(args)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .context("running setpriv, which is part of util-linux")?;
        Ok(Process { child, log })
    }

    /// Calls `connect` until it succeeds.
    pub fn when_ready<T>(&mut self, connect: impl Fn() -> Result<T>) -> Result<T> {
        let start = Instant::now();
        loop {
            thread::sleep(Duration::from_millis(200));
            if let Some(status) = self.child.try_wait()? {
                bail!("the server ended with {status}:\n{}", self.last_output());
            }
            match connect() {
                Err(_) if start.elapsed() < START_TIMEOUT => {}
                result => return result.with_context(|| self.last_output()),
            }
        }
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().cast_signed()), signal)?)
    }

    fn last_output(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns different loopback ports that are unused now.
pub fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let (mut ports, mut held) = ([0; N], Vec::new());
    for port in &mut ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        *port = listener.local_addr()?.port();
        held.push(listener);
    }
    Ok(ports)
}
