//! Runs the server as a child process.

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use pelton_wire::commands::SubType;

use crate::client::Client;

/// The timeout of every wait in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Server {
    pub(crate) child: Child,
    /// The first shard's address.
    pub(crate) address: String,
    /// The startup line, which lists all URLs.
    ready: String,
    /// The lines of standard error.
    pub(crate) stderr: Receiver<String>,
    pub(crate) stdout: Receiver<String>,
    _data: tempfile::TempDir,
}

impl Server {
    /// Starts a server with one shard and in-memory topics, unless `flags` override that.
    pub(crate) fn start(flags: &[&str]) -> Server {
        let binary = [crate::binary()];
        Server::start_as(&binary, flags)
    }

    /// Starts a server through a wrapper command that ends with the binary.
    pub(crate) fn start_as(command: &[&str], flags: &[&str]) -> Server {
        let data = tempfile::tempdir().expect("a directory");
        let mut child = Command::new(command[0])
            .args(&command[1..])
            .args(["serve", "--listen", "127.0.0.1:0", "--shard-port-base", "0"])
            .args(["--admin", "127.0.0.1:0"])
            // Test clients do not answer PING.
            .args(["--keep-alive-s", "3600"])
            .args(["--durability", "memory", "--data"])
            .arg(data.path())
            .args(flags)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("run the binary");
        let stdout = lines(child.stdout.take().expect("a pipe"));
        let stderr = lines(child.stderr.take().expect("a pipe"));
        let ready = stdout.recv_timeout(TIMEOUT).unwrap_or_default();
        let url = ready.strip_prefix("ready: pulsar://").unwrap_or_else(|| {
            panic!(
                "not ready: {ready:?} {:?}",
                stderr.try_iter().collect::<Vec<_>>()
            )
        });
        Server {
            address: url.split(' ').next().unwrap_or_default().to_owned(),
            ready: ready.clone(),
            child,
            stderr,
            stdout,
            _data: data,
        }
    }

    /// Returns a client with producer 1 on topic `t` and consumer 2 on subscription `s`, after
    /// publishing `messages` whose payload is their index.
    pub(crate) fn backlog(&self, kind: SubType, messages: u8) -> Client {
        let mut client = Client::at(&self.owner_of("t"), None);
        client.connect();
        assert_eq!(client.produce("t", 1, "p"), Ok(()));
        assert_eq!(client.subscribe("t", "s", kind, 2), Ok(()));
        for number in 0..messages {
            client.publish(1, number.into(), &[number]);
            client.receipt(number.into());
        }
        client
    }

    /// Returns a statistic of subscription `s`.
    pub(crate) fn stat(&self, name: &str) -> serde_json::Value {
        let mut stats = self.get("/admin/v2/persistent/public/default/t/stats");
        stats["subscriptions"]["s"][name].take()
    }

    /// Returns the address of the first URL with this scheme.
    pub(crate) fn address_of(&self, scheme: &str) -> &str {
        let urls = self.ready.split_whitespace();
        let mut addresses = urls.filter_map(|url| url.strip_prefix(scheme)?.strip_prefix("://"));
        addresses
            .next()
            .unwrap_or_else(|| panic!("no {scheme} in {:?}", self.ready))
    }

    /// Makes the server reload its certificates, keys and passwords.
    pub(crate) fn reload(&self) {
        self.signal("-HUP");
    }

    /// Waits for a log line that contains all of `parts`.
    pub(crate) fn expect_log(&self, parts: &[&str]) -> String {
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
    pub(crate) fn expect_log_for_each(&self, mut peers: Vec<String>, text: &str) {
        while !peers.is_empty() {
            let line = self.expect_log(&[text]);
            peers.retain(|peer| !line.contains(peer));
        }
    }

    /// Waits briefly for one log line, and returns `true` if it contains all of `parts`.
    pub(crate) fn poll_log(&self, parts: &[&str]) -> bool {
        let mut lines = self
            .stderr
            .recv_timeout(Duration::from_millis(50))
            .into_iter();
        lines.any(|line| parts.iter().all(|part| line.contains(part)))
    }

    /// Returns the resident set size in KiB.
    pub(crate) fn memory_kib(&self) -> u64 {
        let path = format!("/proc/{}/status", self.child.id());
        let status = std::fs::read_to_string(path).expect("a running server");
        let line = status.lines().find(|line| line.starts_with("VmRSS:"));
        let number = line.and_then(|line| line.split_whitespace().nth(1));
        number
            .and_then(|number| number.parse().ok())
            .expect("a number of KiB")
    }

    /// Sends a POST to the admin API and asserts status 204.
    pub(crate) fn post(&self, path: &str, body: &str) {
        self.update("POST", path, body);
    }

    /// Sends an admin request and asserts status 204.
    pub(crate) fn update(&self, method: &str, path: &str, body: &str) {
        assert_eq!(self.http(method, path, body), (204, String::new()));
    }

    pub(crate) fn get(&self, path: &str) -> serde_json::Value {
        let (status, body) = self.http("GET", path, "");
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    /// Returns the address of the shard that owns a topic.
    pub(crate) fn owner_of(&self, topic: &str) -> String {
        let found = self.get(&format!(
            "/lookup/v2/topic/persistent/public/default/{topic}"
        ));
        let url = found["brokerUrl"].as_str().expect("a URL");
        url.replace("pulsar://", "")
    }

    /// Sends an admin request, and returns the status and body.
    pub(crate) fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let (head, body) = self.http_with(method, path, "", body);
        let body = String::from_utf8(body).expect("text");
        (head[9..12].parse().expect("a status"), body)
    }

    /// Sends an admin request with more header lines, and returns the head and body.
    pub(crate) fn http_with(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> (String, Vec<u8>) {
        http_at(self.address_of("http"), method, path, headers, body)
    }

    /// Requests a graceful shutdown.
    pub(crate) fn terminate(&self) {
        self.signal("-TERM");
    }

    fn signal(&self, signal: &str) {
        let killed = Command::new("kill")
            .arg(signal)
            .arg(self.child.id().to_string())
            .status();
        assert!(killed.expect("run kill").success());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a request to an admin address, and returns the head and body.
pub(crate) fn http_at(
    admin: &str,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> (String, Vec<u8>) {
    let mut stream = TcpStream::connect(admin).expect("connect");
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nhost: {admin}\r\ncontent-length: {length}");
    write!(stream, "{head}\r\n{headers}connection: close\r\n\r\n{body}").expect("a socket");
    let (mut stream, mut head, mut body) = (BufReader::new(stream), String::new(), Vec::new());
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).expect("a head") > 0, "{head}");
    }
    if method == "HEAD" || !head.contains("transfer-encoding: chunked") {
        stream.read_to_end(&mut body).expect("a body");
        return (head, body);
    }
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).expect("a chunk");
        match u64::from_str_radix(line.trim(), 16).expect("a length") {
            0 => return (head, body),
            length => (&mut stream)
                .take(length)
                .read_to_end(&mut body)
                .expect("a chunk"),
        };
        stream.read_line(&mut line).expect("a line break");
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
