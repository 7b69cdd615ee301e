//! An engine with a server in the same process, so that one cap and one set of costs cover both.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use pelton::Engine;
use pelton::server::Server;
use pelton_testkit::{Client, Request};
use serde_json::Value;

use super::run::{LONG, Run, await_idle, cpu_seconds};
use crate::bound::Bound::Timing;

const SAMPLES: u32 = 5;
const SAMPLE_VISITS: u32 = 8;

pub(super) struct Served {
    server: Server,
    pub(super) engine: Engine,
}

impl Served {
    pub(super) fn start(run: &Run) -> Served {
        let engine = run.parked().open().unwrap();
        let builder = Server::builder().pulsar("127.0.0.1:0").admin("127.0.0.1:0");
        let server = builder.start(&engine).unwrap();
        Served { server, engine }
    }

    pub(super) fn restart(self, run: &Run) -> Served {
        self.server.shutdown(LONG);
        assert!(self.engine.shutdown(LONG).stored);
        Served::start(run)
    }

    fn address(&self) -> &str {
        self.server
            .pulsar_url()
            .unwrap()
            .trim_start_matches("pulsar://")
    }

    pub(super) fn client(&self) -> Client {
        connect(self.address())
    }

    /// Sends a request below `/admin/v2` that must succeed, within the limit on requests per second.
    pub(super) fn admin(&self, method: &str, path: &str, body: &str) -> Value {
        let (address, path) = (
            self.server.admin_addr().unwrap(),
            format!("/admin/v2/{path}"),
        );
        loop {
            let response = Request::new(method, &path)
                .body(body)
                .send(&address.to_string());
            match response.status {
                200 => return serde_json::from_slice(&response.body).unwrap(),
                204 => return Value::Null,
                429 => thread::sleep(Duration::from_millis(100)),
                status => panic!("{method} {path}: {status} {}", response.text()),
            }
        }
    }

    /// Runs a phase while new clients of another tenant open producers, and records their longest wait.
    pub(super) fn phase<T>(&self, run: &Run, name: &str, work: impl FnOnce() -> T) -> T {
        let address = self.address();
        let visit = move || {
            let start = Instant::now();
            connect(address)
                .produce("persistent://other/tenant/t", 1, "")
                .unwrap();
            start.elapsed()
        };
        visit();
        // The visits come every 25 ms, so their number follows the duration of the phase and not its
        // work. A phase that the limit on requests slows down has fifty times as many at ten times the
        // size. So the cost of a visit is measured here, and taken off. It is the cheapest of several
        // samples with warm caches, so that background work cannot inflate it.
        let sample = |_| {
            let before = cpu_seconds();
            (0..SAMPLE_VISITS).for_each(|_| _ = visit());
            (cpu_seconds() - before) / f64::from(SAMPLE_VISITS)
        };
        await_idle();
        let visit_cpu = (0..SAMPLES).map(sample).fold(f64::MAX, f64::min);
        let (output, longest) = run.phase_with_probe(name, || {
            thread::scope(|scope| {
                let (running, ended) = mpsc::channel::<()>();
                let visitor = scope.spawn(move || {
                    let (mut longest, mut visits) = (visit(), 1);
                    while ended.recv_timeout(Duration::from_millis(25))
                        == Err(RecvTimeoutError::Timeout)
                    {
                        longest = longest.max(visit());
                        visits += 1;
                    }
                    (longest, visits)
                });
                let output = work();
                drop(running);
                let (longest, visits) = visitor.join().unwrap();
                ((output, longest), f64::from(visits) * visit_cpu)
            })
        });
        run.target("others_wait_ms", longest.as_secs_f64() * 1e3, Timing(100.0));
        output
    }
}

fn connect(address: &str) -> Client {
    let mut client = Client::at(address, None);
    client.connect();
    client
}
