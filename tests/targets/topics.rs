//! The longest turn while a server with many durable topics answers requests for statistics.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::binary::{Server, pelton};

const TOPICS: &str = "/admin/v2/persistent/public/default";
const PARTITIONS: usize = 100;

/// The overview forgets a turn after two periods of 10 s, each of which a request must end.
const PERIOD: Duration = Duration::from_millis(10_100);

pub(crate) fn thousand(_: &str) -> Option<f64> {
    Some(longest_turn_ms(1_000))
}

pub(crate) fn ten_thousand(_: &str) -> Option<f64> {
    Some(longest_turn_ms(10_000))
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

    /// Sends a request and returns its body, which HTTP/1.0 does not divide into chunks.
    fn send(&self, request: &str, coding: &str, body: &str) -> impl Read + use<> {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let length = body.len();
        let headers =
            format!("host: localhost\r\naccept-encoding: {coding}\r\ncontent-length: {length}");
        write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").unwrap();
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).unwrap() > 0 {}
        assert!(head.get(9..11) == Some("20"), "{request}: {head}");
        stream
    }

    /// Returns the count, the 99th percentile and the maximum of recent turns. The percentile is NaN
    /// while there are too few.
    fn turns(&self) -> [f64; 3] {
        let overview = self.send("GET /pelton/overview", "identity", "");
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
    for group in 0..topics / PARTITIONS {
        let topic = format!("PUT {TOPICS}/t{group}");
        admin.send(
            &format!("{topic}/partitions"),
            "identity",
            &PARTITIONS.to_string(),
        );
        admin.send(&format!("{topic}/subscription/s"), "identity", "");
    }
    let idle_mib = admin.memory_mib("VmRSS:");
    // Leaves the turns that created the topics behind.
    admin.turns();
    std::thread::sleep(PERIOD);
    admin.turns();
    println!("{topics} topics with a subscription each, {idle_mib:.0} MiB resident:");
    let mut longest_ms = 0.0_f64;
    for (path, coding) in [
        ("/metrics", "identity"),
        ("/metrics", "gzip"),
        ("/metrics?detail=topic", "identity"),
        ("/metrics?detail=server", "identity"),
        ("/pelton/explain", "identity"),
        (TOPICS, "identity"),
        (&format!("{TOPICS}/t0-partition-0/stats"), "identity"),
    ] {
        let (start, cpu_ms) = (Instant::now(), admin.shard_cpu_ms());
        let mut body = admin.send(&format!("GET {path}"), coding, "");
        let bytes = io::copy(&mut body, &mut io::sink()).unwrap();
        let took_ms = start.elapsed().as_millis();
        let cpu_ms = admin.shard_cpu_ms() - cpu_ms;
        let [turns, p99_ns, max_ns] = admin.turns();
        longest_ms = longest_ms.max(max_ns / 1e6);
        println!(
            "  {:<30} {coding:<8} {bytes:>10} B in {took_ms:>5} ms, shard CPU {cpu_ms:>6.2} ms; \
             so far {turns} turns, p99 {:.3} ms, max {:.3} ms, peak {:.0} MiB",
            path.replace(TOPICS, "{topics}"),
            p99_ns / 1e6,
            max_ns / 1e6,
            admin.memory_mib("VmHWM:"),
        );
    }
    longest_ms
}
