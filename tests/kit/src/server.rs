//! Runs the server as a child process.

use std::io::{BufRead as _, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::http::{Request, Response};
use crate::wait::TIMEOUT;

/// Returns the binary under test: `PELTON` if it is set, otherwise the one that Cargo built.
pub fn binary() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        let path = std::env::var("PELTON").or_else(|_| std::env::var("CARGO_BIN_EXE_pelton"));
        path.expect("set PELTON to the binary's absolute path")
    });
    &PATH
}

/// Returns `pelton serve` on free ports. `program` is the binary, or a wrapper that ends with it.
/// A flag that is added again overrides the first.
pub fn serve(program: &[&str], data: &Path) -> Command {
    let mut command = Command::new(program[0]);
    command
        .args(&program[1..])
        .args(["serve", "--listen", "127.0.0.1:0", "--shard-port-base", "0"])
        .args(["--admin", "127.0.0.1:0"])
        // `Client` does not answer PING.
        .args(["--keep-alive-s", "3600", "--data"])
        .arg(data)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// How a server refused to start.
#[derive(Debug)]
pub struct Refusal {
    /// The exit code: 2 for a usage error, otherwise 1.
    pub code: i32,
    /// All of standard error.
    pub stderr: String,
}

/// Runs a server that must refuse to start.
#[track_caller]
pub fn refused_start(data: &Path, flags: &[&str]) -> Refusal {
    // The timeout stops a server that neither starts nor exits.
    let program = ["timeout", &TIMEOUT.as_secs().to_string(), binary()];
    let output = serve(&program, data).args(flags).output();
    let output = output.expect("run the binary");
    let stderr = String::from_utf8(output.stderr).expect("text");
    match output.status.code() {
        Some(code @ (1 | 2)) => Refusal { code, stderr },
        other => panic!("{flags:?} gave {other:?}: {stderr}"),
    }
}

/// Returns a field of `/proc/PID/status` that is a size, such as `VmRSS`.
pub fn status_kib(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
    let value = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.expect("a number of KiB")
}

/// A server process. Dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    /// The process.
    pub child: Child,
    /// The first shard's address.
    pub address: String,
    /// The startup line, which lists all URLs.
    ready: String,
    /// The lines of standard error.
    pub stderr: Receiver<String>,
    /// The lines of standard output after the startup line.
    pub stdout: Receiver<String>,
    data: Option<TempDir>,
}

impl Server {
    /// Starts a server with one shard and in-memory topics, unless `flags` override that.
    pub fn start(flags: &[&str]) -> Server {
        Server::start_as(&[binary()], flags)
    }

    /// Like [`Server::start`], through a wrapper command that ends with the binary.
    pub fn start_as(program: &[&str], flags: &[&str]) -> Server {
        let data = tempfile::tempdir().expect("a directory");
        let mut command = serve(program, data.path());
        let mut server = Server::run(command.args(["--durability", "memory"]).args(flags));
        server.data = Some(data);
        server
    }

    /// Starts a server with durable topics in `data`, which [`Server::kill`] returns.
    pub fn start_in(data: TempDir, flags: &[&str]) -> Server {
        let mut server = Server::run(serve(&[binary()], data.path()).args(flags));
        server.data = Some(data);
        server
    }

    /// Runs a command from [`serve`] and waits until the server is ready.
    pub fn run(command: &mut Command) -> Server {
        let mut server = Server::spawn(command);
        server.ready = server.stdout.recv_timeout(TIMEOUT).unwrap_or_default();
        let ready = &server.ready;
        assert!(
            ready.starts_with("ready: pulsar://"),
            "not ready: {ready:?}"
        );
        server.address = server.address_of("pulsar").to_owned();
        server
    }

    /// Like [`Server::run`], but does not wait, so the addresses stay unknown.
    pub fn spawn(command: &mut Command) -> Server {
        let mut child = command.spawn().expect("run the binary");
        Server {
            stdout: lines(child.stdout.take().expect("a pipe")),
            stderr: lines(child.stderr.take().expect("a pipe")),
            child,
            address: String::new(),
            ready: String::new(),
            data: None,
        }
    }

    /// Returns a statistic of subscription `s`.
    pub fn stat(&self, name: &str) -> Value {
        let mut stats = self.get("/admin/v2/persistent/public/default/t/stats");
        stats["subscriptions"]["s"][name].take()
    }

    /// Returns the address of the first URL with this scheme.
    pub fn address_of(&self, scheme: &str) -> &str {
        let urls = self.ready.split_whitespace();
        let mut addresses = urls.filter_map(|url| url.strip_prefix(scheme)?.strip_prefix("://"));
        addresses
            .next()
            .unwrap_or_else(|| panic!("no {scheme} in {:?}", self.ready))
    }

    /// Makes the server reload its certificates, keys and passwords.
    pub fn reload(&self) {
        send_signal(&self.child, Signal::SIGHUP);
    }

    /// Waits for a log line that contains all of `parts`.
    pub fn expect_log(&self, parts: &[&str]) -> String {
        let mut passed = Vec::new();
        loop {
            match self.stderr.recv_timeout(TIMEOUT) {
                Ok(line) if parts.iter().all(|part| line.contains(part)) => return line,
                Ok(line) => passed.push(line),
                Err(_) => panic!("no log line contains {parts:?}: {passed:?}"),
            }
        }
    }

    /// Waits for a log line with `text` for each peer, in any order.
    pub fn expect_log_for_each(&self, mut peers: Vec<String>, text: &str) {
        while !peers.is_empty() {
            let line = self.expect_log(&[text]);
            peers.retain(|peer| !line.contains(peer));
        }
    }

    /// Waits briefly for one log line, and returns `true` if it contains all of `parts`.
    pub fn poll_log(&self, parts: &[&str]) -> bool {
        let mut lines = self
            .stderr
            .recv_timeout(Duration::from_millis(50))
            .into_iter();
        lines.any(|line| parts.iter().all(|part| line.contains(part)))
    }

    /// Returns the resident set size in KiB.
    pub fn memory_kib(&self) -> u64 {
        status_kib(self.child.id(), "VmRSS")
    }

    /// Sends a POST to the admin API and asserts status 204.
    pub fn post(&self, path: &str, body: &str) {
        self.update("POST", path, body);
    }

    /// Sends an admin request and asserts status 204.
    pub fn update(&self, method: &str, path: &str, body: &str) {
        assert_eq!(self.http(method, path, body), (204, String::new()));
    }

    /// Sends a GET to the admin API, asserts status 200 and returns the JSON.
    pub fn get(&self, path: &str) -> Value {
        let (status, body) = self.http("GET", path, "");
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    /// Asserts that a GET succeeds without a body, as it does for a setting that is not set.
    #[track_caller]
    pub fn expect_unset(&self, path: &str) {
        let (status, body) = self.http("GET", path, "");
        let is_unset = matches!(status, 200 | 204) && body.is_empty();
        assert!(is_unset, "{path}: {status} {body}");
    }

    /// Returns the address of the shard that owns a topic.
    pub fn owner_of(&self, topic: &str) -> String {
        let found = self.get(&format!(
            "/lookup/v2/topic/persistent/public/default/{topic}"
        ));
        let url = found["brokerUrl"].as_str().expect("a URL");
        url.replace("pulsar://", "")
    }

    /// Sends an admin request, and returns the status and body.
    pub fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let response = self.send(Request::new(method, path).body(body));
        (response.status, response.text())
    }

    /// Sends an admin request, asserts its status and returns its JSON, or null for an empty body.
    #[track_caller]
    pub fn expect(&self, status: u16, method: &str, path: &str, body: &str) -> Value {
        let (got, text) = self.http(method, path, body);
        assert_eq!(got, status, "{method} {path}: {text}");
        match text.is_empty() {
            true => Value::Null,
            false => serde_json::from_str(&text).expect(&text),
        }
    }

    /// Sends a request to the admin port.
    pub fn send(&self, request: Request<'_>) -> Response {
        request.send(self.address_of("http"))
    }

    /// Requests a graceful shutdown.
    pub fn terminate(&self) {
        send_signal(&self.child, Signal::SIGTERM);
    }

    /// Shuts the server down gracefully, and asserts that it exits with status 0.
    pub fn stop(mut self) {
        self.terminate();
        assert!(self.child.wait().expect("an exit status").success());
    }

    /// Kills the server and returns its directory.
    pub fn kill(mut self) -> TempDir {
        self.data.take().expect("the server owns its directory")
    }
}

/// Sends a signal to a child that has not been waited for.
pub fn send_signal(child: &Child, signal: Signal) {
    kill(Pid::from_raw(child.id().cast_signed()), signal).expect("a running process");
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            let next_line = || self.stderr.recv_timeout(Duration::from_millis(100)).ok();
            let log = Vec::from_iter(std::iter::from_fn(next_line));
            let last = &log[log.len().saturating_sub(20)..];
            eprintln!("the end of the server's log:\n{}", last.join("\n"));
        }
    }
}

fn lines(from: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = unbounded();
    thread::spawn(move || {
        for line in BufReader::new(from).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}
