//! The longest turn while a server with many durable topics answers requests for statistics.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use pelton::{Driver, Engine};

use crate::binary::{Server, pelton};

const TOPICS: &str = "/admin/v2/persistent/public/default";
const PARTITIONS: usize = 100;

/// Each path with its content coding.
const REQUESTS: [(&str, &str); 7] = [
    ("/metrics", "identity"),
    ("/metrics", "gzip"),
    ("/metrics?detail=topic", "identity"),
    ("/metrics?detail=server", "identity"),
    ("/pelton/explain", "identity"),
    (TOPICS, "identity"),
    (
        "/admin/v2/persistent/public/default/t0-partition-0/stats",
        "identity",
    ),
];

/// The overview forgets a turn after two periods of 10 s, each of which a request must end.
const PERIOD: Duration = Duration::from_millis(10_100);

pub(crate) fn thousand(_: &str) -> Option<f64> {
    Some(longest_turn_ms(1_000))
}

pub(crate) fn ten_thousand(_: &str) -> Option<f64> {
    Some(longest_turn_ms(10_000))
}

/// Sends a request and returns its body, which HTTP/1.0 does not divide into chunks.
fn send(address: &str, request: &str, coding: &str, body: &str) -> impl Read + use<> {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    let headers =
        format!("host: localhost\r\naccept-encoding: {coding}\r\ncontent-length: {length}");
    write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").unwrap();
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).unwrap() > 0 {}
    assert!(head.get(9..11) == Some("20"), "{request}: {head}");
    stream
}

/// Returns the size of the response.
fn download(address: &str, path: &str, coding: &str) -> u64 {
    let mut body = send(address, &format!("GET {path}"), coding, "");
    io::copy(&mut body, &mut io::sink()).unwrap()
}

fn create_topics(address: &str, topics: usize) {
    for group in 0..topics / PARTITIONS {
        let put = |path: &str, body: &str| {
            send(
                address,
                &format!("PUT {TOPICS}/t{group}/{path}"),
                "identity",
                body,
            )
        };
        put("partitions", &PARTITIONS.to_string());
        put("subscription/s", "");
    }
}

struct Admin {
    server: Server,
    address: String,
}

impl Admin {
    fn start(data: &Path) -> Admin {
        let mut command =
            pelton("serve --listen 127.0.0.1:0 --admin 127.0.0.1:0 --log-level warn --data");
        let mut server = Server(command.arg(data).spawn().unwrap());
        let mut ready = String::new();
        BufReader::new(server.0.stdout.as_mut().unwrap())
            .read_line(&mut ready)
            .unwrap();
        let address = ready
            .trim()
            .rsplit_once("http://")
            .expect(&ready)
            .1
            .to_owned();
        Admin { server, address }
    }

    /// Returns the count, the 99th percentile and the maximum of recent turns. The percentile is NaN
    /// while there are too few.
    fn turns(&self) -> [f64; 3] {
        let overview = send(&self.address, "GET /pelton/overview", "identity", "");
        let overview: serde_json::Value = serde_json::from_reader(overview).unwrap();
        ["count", "p99Ns", "maxNs"].map(|key| {
            overview["shards"][0]["turn"][key]
                .as_f64()
                .unwrap_or(f64::NAN)
        })
    }

    /// Returns the CPU time of the shard's thread. Unlike a turn, it excludes time spent preempted.
    fn shard_cpu_ms(&self) -> f64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.server.0.id())).unwrap();
        let read =
            |thread: &Path, name| std::fs::read_to_string(thread.join(name)).unwrap_or_default();
        let mut threads = threads.map(|thread| thread.unwrap().path());
        let shard = threads.find(|thread| read(thread, "comm").trim() == "pelton-shard-0");
        let schedstat = read(&shard.expect("a shard's thread"), "schedstat");
        let ns = schedstat.split(' ').next().and_then(|ns| ns.parse().ok());
        ns.unwrap_or(f64::NAN) / 1e6
    }

    fn memory_mib(&self, key: &str) -> f64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.server.0.id())).unwrap();
        let mut words = status.split_whitespace().skip_while(|word| *word != key);
        words.nth(1).unwrap().parse::<f64>().unwrap() / 1_024.0
    }
}

/// Prints the size of each response, and the longest turn up to its end.
fn longest_turn_ms(topics: usize) -> f64 {
    let dir = crate::data_dir();
    let admin = Admin::start(dir.path());
    create_topics(&admin.address, topics);
    let idle_mib = admin.memory_mib("VmRSS:");
    // Leaves the turns that created the topics behind.
    admin.turns();
    thread::sleep(PERIOD);
    admin.turns();
    println!("{topics} topics with a subscription each, {idle_mib:.0} MiB resident:");
    let mut longest_ms = 0.0_f64;
    for (path, coding) in REQUESTS {
        let (start, cpu_ms) = (Instant::now(), admin.shard_cpu_ms());
        let bytes = download(&admin.address, path, coding);
        let took_ms = start.elapsed().as_millis();
        let cpu_ms = admin.shard_cpu_ms() - cpu_ms;
        let [turns, p99_ns, max_ns] = admin.turns();
        longest_ms = longest_ms.max(max_ns / 1e6);
        println!(
            "  {path:<60} {coding:<8} {bytes:>10} B in {took_ms:>5} ms, shard CPU {cpu_ms:>6.2} ms; \
             so far {turns} turns, p99 {:.3} ms, max {:.3} ms, peak {:.0} MiB",
            p99_ns / 1e6,
            max_ns / 1e6,
            admin.memory_mib("VmHWM:"),
        );
    }
    longest_ms
}

/// Returns the longest turn that a request causes every time. A turn that is long because the
/// thread lost its CPU does not recur, so each request counts with the best of seven attempts.
pub(crate) fn recurring(_: &str) -> Option<f64> {
    let dir = crate::data_dir();
    let (engine, mut driver) = Engine::builder(dir.path()).open_driven().unwrap();
    let (server, _) = drive(&mut driver, || {
        let server = pelton::server::Server::builder().admin("127.0.0.1:0");
        server.start(&engine).unwrap()
    });
    let address = server.admin_addr().unwrap().to_string();
    drive(&mut driver, || create_topics(&address, 10_000));
    let mut longest_ms = 0.0_f64;
    for (path, coding) in REQUESTS {
        let mut attempts =
            [(); 7].map(|()| drive(&mut driver, || download(&address, path, coding)).1);
        attempts.sort_by(f64::total_cmp);
        println!("  {path:<60} {coding:<8} longest turn of each attempt, ms: {attempts:.3?}");
        longest_ms = longest_ms.max(attempts[0]);
    }
    drive(&mut driver, || drop(server));
    Some(longest_ms)
}

/// Runs the shard while another thread does `work`. Returns its result and the longest turn in ms.
fn drive<T: Send>(driver: &mut Driver, work: impl FnOnce() -> T + Send) -> (T, f64) {
    thread::scope(|scope| {
        let (worker, mut longest) = (scope.spawn(work), Duration::ZERO);
        while !worker.is_finished() {
            let start = Instant::now();
            let turn = driver.run_once();
            longest = longest.max(start.elapsed());
            if turn.items == 0 && !turn.more {
                driver.park(Duration::from_millis(1));
            }
        }
        (worker.join().unwrap(), longest.as_secs_f64() * 1e3)
    })
}
