//! The server, its disk and its clients, driven from one thread.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use pelton_testkit::{PollingClient, Request, Server, TIMEOUT, binary};

use super::consumer::Consumer;
use super::disk::Disk;
use super::oracle::{History, Position};
use super::topic::Topic;

const TOPICS: &str = "/admin/v2/persistent/public/default/";

/// Polls after which a wait is taken to be blocked by the full disk.
const BLOCKED_POLLS: u32 = 100;

/// Small segments make a run cheap.
pub(super) const SEGMENT_BYTES: usize = 512 << 10;
pub(super) const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// How often each event happened, to show what a campaign covered.
#[derive(Debug, Default)]
pub(super) struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    pub(super) fn add(&mut self, event: &'static str) {
        *self.0.entry(event).or_default() += 1;
    }

    pub(super) fn get(&self, event: &str) -> u64 {
        self.0.get(event).copied().unwrap_or(0)
    }

    pub(super) fn merge(&mut self, other: Counts) {
        for (event, count) in other.0 {
            *self.0.entry(event).or_default() += count;
        }
    }
}

/// State shared by all clients.
pub(super) struct Context {
    pub(super) address: String,
    /// False while a topic is being deleted: opening it would create it again.
    pub(super) may_open: bool,
    /// For choices whose number depends on timing, so that they do not shift the steps.
    pub(super) rng: Rng,
    pub(super) history: History,
    pub(super) counts: Counts,
    /// The first fault of each kind. The run goes on, to show whether it costs a message.
    faults: BTreeMap<&'static str, String>,
}

impl Context {
    pub(super) fn note(&mut self, message: u64, event: &'static str) {
        self.history.note(message, event);
        self.counts.add(event);
    }

    pub(super) fn fault(&mut self, kind: &'static str, details: String) {
        self.faults.entry(kind).or_insert(details);
    }

    pub(super) fn faults(&self) -> Vec<String> {
        let faults = self.faults.iter();
        faults.map(|(kind, it)| format!("{kind}: {it}")).collect()
    }

    /// Records the position that a receipt or a delivery has for a message.
    pub(super) fn name(&mut self, topic: &str, position: Position, message: u64) {
        let first = self.history.name(topic, position, message);
        if first != message {
            let details = format!("{position:?} of {topic} is both {first} and {message}");
            self.fault("a position names two messages", details);
        }
    }
}

pub(super) struct World {
    server: Server,
    flags: String,
    trace: Vec<String>,
    pub(super) disk: Disk,
    pub(super) topics: Vec<Topic>,
    pub(super) cx: Context,
}

impl World {
    pub(super) fn new(seed: u64, flags: &str) -> World {
        let disk = Disk::mount().unwrap_or_else(|_| Disk::unlimited());
        let flags = format!(
            "{flags} --segment-bytes={SEGMENT_BYTES} --max-message-bytes={MESSAGE_BYTES_MAX}"
        );
        let server = start(&disk, &flags);
        let cx = Context {
            address: server.address.clone(),
            may_open: true,
            rng: Rng::with_seed(!seed),
            history: History::default(),
            counts: Counts::default(),
            faults: BTreeMap::new(),
        };
        let trace = vec![format!("trace of seed {seed}: {flags}")];
        World {
            server,
            flags,
            trace,
            disk,
            topics: vec![Topic::default(), Topic::default()],
            cx,
        }
    }

    /// Adds a line to what is printed if the run fails.
    pub(super) fn trace(&mut self, line: &str) {
        let log = self.server.stderr.try_iter();
        self.trace
            .extend(log.map(|line| format!("    server: {line}")));
        self.trace
            .push(format!("[next id {}] {line}", self.cx.history.next_id()));
    }

    pub(super) fn connections(&mut self) -> impl Iterator<Item = &mut PollingClient> {
        self.topics.iter_mut().flat_map(Topic::connections)
    }

    pub(super) fn consumers(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.topics.iter_mut().flat_map(Topic::consumers)
    }

    /// Lets every client read and write once.
    pub(super) fn poll(&mut self) {
        self.topics
            .iter_mut()
            .for_each(|topic| topic.poll(&mut self.cx));
        thread::sleep(Duration::from_millis(1));
    }

    /// Polls until `done`, or gives up because the server seems blocked. Returns whether it is done.
    pub(super) fn try_wait(&mut self, mut done: impl FnMut(&mut World) -> bool) -> bool {
        for _ in 0..BLOCKED_POLLS {
            if done(self) {
                return true;
            }
            self.poll();
        }
        false
    }

    /// Polls until `done`. Frees disk space if that takes long.
    pub(super) fn wait(&mut self, what: &str, mut done: impl FnMut(&mut World) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.try_wait(&mut done) {
            self.free_disk();
            if Instant::now() > deadline {
                let explained = self.server.http("GET", "/pelton/explain", "").1;
                self.trace(&explained);
                let faults = self.cx.faults();
                let clients = self
                    .connections()
                    .map(|it| (it.state(), it.last_error().to_owned()));
                panic!(
                    "timed out waiting for {what}: {:?} {faults:?}",
                    clients.collect::<Vec<_>>()
                );
            }
        }
    }

    pub(super) fn free_disk(&mut self) {
        if self.disk.is_full() {
            self.trace("the disk has space again");
            self.disk.free();
        }
    }

    /// Kills the server with SIGKILL and starts it again.
    pub(super) fn kill(&mut self) {
        self.crash();
        self.start_again();
    }

    /// Replaces the last backup. The clients keep running meanwhile.
    pub(super) fn back_up(&mut self) {
        self.free_disk();
        self.disk.execute("rm -rf backup");
        self.cx.history.on_backup();
        let body = serde_json::json!({ "path": self.disk.path().join("backup") });
        self.require("POST", "/pelton/backup", &body.to_string(), &[200]);
    }

    /// Replaces the server by one on a copy of the backup. The clients only lose their connections.
    pub(super) fn restore(&mut self) {
        self.trace("restore");
        self.crash();
        self.free_disk();
        self.disk.execute("rm -r data && cp -a backup data");
        let discarded = self.cx.history.on_restore();
        self.consumers().for_each(|it| it.on_restore(&discarded));
        self.start_again();
    }

    fn crash(&mut self) {
        assert_eq!(
            self.server.child.try_wait().unwrap(),
            None,
            "the server exited"
        );
        self.server.child.kill().unwrap();
        self.server.child.wait().unwrap();
    }

    /// Stops the server with SIGTERM and starts it again.
    pub(super) fn restart(&mut self) {
        self.free_disk();
        self.cx.may_open = false;
        self.server.terminate();
        self.wait("the shutdown", |world| {
            world.server.child.try_wait().unwrap().is_some()
        });
        assert!(
            self.server.child.wait().unwrap().success(),
            "the shutdown failed"
        );
        self.cx.may_open = true;
        self.start_again();
    }

    fn start_again(&mut self) {
        let status = self.server.child.wait().unwrap();
        self.trace(&format!("the server ended: {status}"));
        self.connections().for_each(PollingClient::close);
        self.free_disk();
        self.server = start(&self.disk, &self.flags);
        self.cx.address = self.server.address.clone();
    }

    /// Reads from the admin API about a topic, while the clients stand still.
    pub(super) fn get(&self, path: &str) -> serde_json::Value {
        self.server.get(&format!("{TOPICS}{path}"))
    }

    /// Sends an admin request without waiting for the response. A relative path begins with a topic.
    pub(super) fn begin_request(&mut self, method: &str, path: &str, body: &str) -> TcpStream {
        self.trace(&format!("{method} {path} {body}"));
        let base = match path.starts_with('/') {
            true => "",
            false => TOPICS,
        };
        let path = format!("{base}{path}");
        let stream = Request::new(method, &path)
            .body(body)
            .begin(self.server.address_of("http"));
        stream.set_nonblocking(true).unwrap();
        stream
    }

    /// Returns the status and body of the response. The clients keep running meanwhile.
    pub(super) fn request(&mut self, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut stream = self.begin_request(method, path, body);
        let mut received = Vec::new();
        self.wait(path, |_| stream.read_to_end(&mut received).is_ok());
        let response = Request::new(method, path).response(&received[..]);
        let status = response.status;
        let reason = response.text();
        if status >= 300 {
            self.trace(&format!("  {status} {reason}"));
        }
        if reason.contains("committed but unfinished") && self.disk.is_full() {
            // A committed operation must take effect. Repeating it waits for its remaining steps.
            self.free_disk();
            let (status, reason) = self.request(method, path, body);
            assert!(status < 500, "{method} {path} did not finish: {reason}");
            return (204, String::new());
        }
        (status, reason)
    }

    /// Requires one of the `accepted` statuses. A request that meets a full disk gets a second try.
    pub(super) fn require(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
        accepted: &[u16],
    ) -> String {
        let was_full = self.disk.is_full();
        let mut response = self.request(method, path, body);
        if was_full && !accepted.contains(&response.0) {
            self.cx.counts.add("admin requests failed on a full disk");
            self.free_disk();
            response = self.request(method, path, body);
        }
        assert!(
            accepted.contains(&response.0),
            "{method} {path}: {response:?}"
        );
        response.1
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if thread::panicking() {
            self.trace("failed");
            println!("{}", self.trace.join("\n"));
        }
    }
}

fn start(disk: &Disk, flags: &str) -> Server {
    let launcher = disk.launcher();
    let data = format!("--data={}/data", disk.path().display());
    let command: Vec<_> = launcher.split_whitespace().chain([binary()]).collect();
    let flags: Vec<_> = flags.split_whitespace().chain([&*data]).collect();
    Server::start_as(&command, &flags)
}
