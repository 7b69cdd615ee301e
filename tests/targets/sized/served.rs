//! An engine with a server in the same process, so that one cap and one set of costs cover both.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use pelton::Engine;
use pelton::server::Server;
use pelton_testkit::{Client, Request};
use serde_json::Value;

use super::run::{LONG, Run};
use crate::bound::Bound::Timing;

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
        assert!(self.engine.shutdown(LONG).clean);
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
        let (output, longest) = run.phase(name, || {
            thread::scope(|scope| {
                let (running, ended) = mpsc::channel::<()>();
                let visitor = scope.spawn(move || {
                    let mut longest = visit();
                    while ended.recv_timeout(Duration::from_millis(25))
                        == Err(RecvTimeoutError::Timeout)
                    {
                        longest = longest.max(visit());
                    }
                    longest
                });
                let output = work();
                drop(running);
                (output, visitor.join().unwrap())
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
