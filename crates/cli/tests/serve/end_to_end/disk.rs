//! A file system that can run out of space: a tmpfs in a user namespace, which needs no root.

use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

const CAPACITY: &str = "4g";

pub(super) struct Disk {
    dir: TempDir,
    /// Keeps the namespace alive across server restarts, and runs commands in it.
    shell: Option<Child>,
    is_full: bool,
}

impl Disk {
    /// An ordinary directory, which never fills.
    pub(super) fn unlimited() -> Disk {
        Disk {
            dir: tempfile::tempdir().unwrap(),
            shell: None,
            is_full: false,
        }
    }

    pub(super) fn mount() -> io::Result<Disk> {
        let mut disk = Disk::unlimited();
        let mut unshare = Command::new("unshare");
        unshare
            .args(["--map-root-user", "--mount", "sh"])
            .env("DIR", disk.path());
        disk.shell = Some(
            unshare
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        disk.run(&format!(
            r#"mount -t tmpfs -o size={CAPACITY} tmpfs "$DIR""#
        ))?;
        Ok(disk)
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The prefix of a command that is to see this file system.
    pub(super) fn launcher(&self) -> String {
        let enter = |shell: &Child| {
            format!(
                "nsenter --user --mount --preserve-credentials --target {}",
                shell.id()
            )
        };
        self.shell.as_ref().map(enter).unwrap_or_default()
    }

    /// Runs a shell command in the root of this file system.
    pub(super) fn execute(&self, command: &str) {
        let launcher = self.launcher();
        let words = Vec::from_iter(launcher.split_whitespace().chain(["sh", "-c"]));
        let status = Command::new(words[0])
            .args(&words[1..])
            .arg(format!(r#"cd "$DIR" && {command}"#))
            .env("DIR", self.path())
            .status();
        assert!(status.unwrap().success(), "`{command}` failed");
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Shrinks the file system so that about `free_bytes` are left.
    pub(super) fn fill(&mut self, free_bytes: usize) {
        if self.shell.is_some() {
            let size = format!(r#"$(($(stat -f -c '(%b-%f)*%S' "$DIR") + {free_bytes}))"#);
            // The kernel refuses a size below the current use, which the server may just have raised.
            assert!(
                (0..10_000).any(|_| self.resize(&size).is_ok()),
                "cannot shrink the tmpfs"
            );
            self.is_full = true;
        }
    }

    pub(super) fn free(&mut self) {
        if std::mem::take(&mut self.is_full) {
            self.resize(CAPACITY).unwrap();
        }
    }

    fn resize(&mut self, size: &str) -> io::Result<()> {
        self.run(&format!(r#"mount -o remount,size={size} tmpfs "$DIR""#))
    }

    fn run(&mut self, command: &str) -> io::Result<()> {
        let shell = self.shell.as_mut().unwrap();
        writeln!(
            shell.stdin.as_mut().unwrap(),
            "{command} 2>/dev/null && printf y || printf n"
        )?;
        let mut answer = [0];
        shell.stdout.as_mut().unwrap().read_exact(&mut answer)?;
        match &answer {
            b"y" => Ok(()),
            _ => Err(io::Error::other(format!("`{command}` failed"))),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // `wait` closes the shell's input, which ends it.
        let _ = self.shell.as_mut().map(Child::wait);
    }
}
