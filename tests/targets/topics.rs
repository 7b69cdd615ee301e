//! The longest turn while a server with many durable topics answers requests for statistics.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use pelton::{Driver, Engine};
use pelton_testkit::{Request, Server, status_kib};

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

/// Returns the size of the response.
fn download(address: &str, path: &str, coding: &str) -> u64 {
    Request::new("GET", path)
        .header("accept-encoding", coding)
        .download(address)
}

fn create_topics(address: &str, topics: usize) {
    for group in 0..topics / PARTITIONS {
        let put = |path: &str, body: &str| {
            let path = format!("{TOPICS}/t{group}/{path}");
            let response = Request::new("PUT", &path).body(body).send(address);
            assert_eq!(response.status, 204, "{path}: {}", response.text());
        };
        put("partitions", &PARTITIONS.to_string());
        put("subscription/s", "");
    }
}

/// Returns the count, the 99th percentile and the maximum of recent turns. The percentile is NaN
/// while there are too few.
fn turns(server: &Server) -> [f64; 3] {
    let overview = server.get("/pelton/overview");
    ["count", "p99Ns", "maxNs"].map(|key| {
        overview["shards"][0]["turn"][key]
            .as_f64()
            .unwrap_or(f64::NAN)
    })
}

/// Returns the CPU time of the shard's thread. Unlike a turn, it excludes time spent preempted.
fn shard_cpu_ms(server: &Server) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.child.id())).unwrap();
    let read = |thread: &Path, name| std::fs::read_to_string(thread.join(name)).unwrap_or_default();
    let mut threads = threads.map(|thread| thread.unwrap().path());
    let shard = threads.find(|thread| read(thread, "comm").trim() == "pelton-shard-0");
    let schedstat = read(&shard.expect("a shard's thread"), "schedstat");
    let ns = schedstat.split(' ').next().and_then(|ns| ns.parse().ok());
    ns.unwrap_or(f64::NAN) / 1e6
}

fn memory_mib(server: &Server, field: &str) -> f64 {
    status_kib(server.child.id(), field) as f64 / 1_024.0
}

/// Prints the size of each response, and the longest turn up to its end.
fn longest_turn_ms(topics: usize) -> f64 {
    let server = Server::start_in(crate::data_dir(), &["--log-level=warn"]);
    let address = server.address_of("http");
    create_topics(address, topics);
    let idle_mib = memory_mib(&server, "VmRSS");
    // Leaves the turns that created the topics behind.
    turns(&server);
    thread::sleep(PERIOD);
    turns(&server);
    println!("{topics} topics with a subscription each, {idle_mib:.0} MiB resident:");
    let mut longest_ms = 0.0_f64;
    for (path, coding) in REQUESTS {
        let start = Instant::now();
        let cpu_ms = shard_cpu_ms(&server);
        let bytes = download(address, path, coding);
        let took_ms = start.elapsed().as_millis();
        let cpu_ms = shard_cpu_ms(&server) - cpu_ms;
        let [turns, p99_ns, max_ns] = turns(&server);
        longest_ms = longest_ms.max(max_ns / 1e6);
        println!(
            "  {path:<60} {coding:<8} {bytes:>10} B in {took_ms:>5} ms, shard CPU {cpu_ms:>6.2} ms; \
             so far {turns} turns, p99 {:.3} ms, max {:.3} ms, peak {:.0} MiB",
            p99_ns / 1e6,
            max_ns / 1e6,
            memory_mib(&server, "VmHWM"),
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
        let worker = scope.spawn(work);
        let mut longest = Duration::ZERO;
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
