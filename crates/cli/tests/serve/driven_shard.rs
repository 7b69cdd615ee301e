//! The server on a shard that the test drives.

use std::thread;

use pelton_server::{Limits, SecurityOptions, Server, ServerOptions};
use pelton_shard::broker::{Request, storage::Durability};
use pelton_shard::{Clock, Driver, EngineOptions, Ports, Work, open_driven};
use pelton_testkit::{Client, TIMEOUT};
use pelton_wire::commands::{Command, Connect, Ping};

/// Options for an in-process server with in-memory topics.
pub(crate) fn serving() -> ServerOptions {
    ServerOptions {
        addresses: vec!["127.0.0.1:0".parse().expect("an address")],
        tls_addresses: Vec::new(),
        security: SecurityOptions::default(),
        advertised_host: None,
        advertised: Default::default(),
        durability: Durability::Memory,
        limits: Limits::default(),
        default_partitions: 0,
        cluster_name: pelton_server::ClusterName::default(),
        require_namespaces: false,
    }
}

/// Runs turns until the shard is idle.
fn run_until_idle(driver: &mut Driver) -> Work {
    loop {
        let work = driver.run_once();
        if work.items == 0 && !work.more {
            return work;
        }
    }
}

/// Parks until a frame is readable. Returns `false` if a timer fired first and its turn consumed the
/// frame.
fn wait_for_frame(driver: &mut Driver, clock: &Clock, mut idle: Work) -> bool {
    loop {
        driver.park(TIMEOUT);
        let due_ns = idle.next_deadline_ns;
        if due_ns.is_none_or(|due_ns| clock.now_ns() < due_ns) {
            return true;
        }
        idle = driver.run_once();
        if idle.items > 0 {
            return false;
        }
    }
}

#[test]
fn a_ping_is_answered_within_two_turns_with_a_full_control_lane() {
    let (runtime, mut driver) = open_driven(EngineOptions::default()).expect("an engine");
    let serving = serving();
    let server = thread::scope(|scope| {
        let starting = scope.spawn(|| Server::start(&runtime, &serving));
        while !starting.is_finished() {
            driver.run_once();
            thread::yield_now();
        }
        starting.join().expect("no panic").expect("a server")
    });
    let address = server.urls()[0].trim_start_matches("pulsar://");
    let idle = run_until_idle(&mut driver);
    let mut client = Client::at(address, None);
    client.send(Connect {
        client_version: "raw",
        protocol_version: Some(20),
        ..Connect::default()
    });
    wait_for_frame(&mut driver, &runtime.clock(), idle);

    let handle = runtime.handle(0);
    let mut topics = 0;
    let mut rounds = 0;
    while rounds < 20 {
        let idle = run_until_idle(&mut driver);
        client.send(Ping {});
        if wait_for_frame(&mut driver, &runtime.clock(), idle) {
            let mut last = None;
            while let Ok(answer) = handle.request(new_topic(topics), Ports::None) {
                last = Some(answer);
                topics += 1;
            }
            driver.run_once();
            driver.run_once();
            let last = last.expect("room for control");
            assert!(matches!(last.try_take(), Ok(None)), "control still waits");
            rounds += 1;
        } else {
            run_until_idle(&mut driver);
        }
        client.expect("PONG", |command| {
            matches!(command, Command::Pong(_)).then_some(())
        });
    }
}

/// Returns a control request that takes some work.
fn new_topic(number: u32) -> Request {
    Request::open_topic(
        format!("persistent://public/default/{number}"),
        Durability::Memory,
    )
}
