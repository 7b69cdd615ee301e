//! Running out of file descriptors stops neither the log nor the listener.

use std::net::TcpStream;

use pelton_testkit::{Client, Server, binary};
use pelton_wire::commands::SubType;

#[test]
fn the_log_grows_while_clients_hold_all_the_connections_they_can() {
    let limited = ["bash", "-c", "ulimit -n 96; exec \"$0\" \"$@\"", binary()];
    let server = Server::start_as(&limited, &["--durability", "written"]);
    let mut client = server.backlog(SubType::Exclusive, 1);
    let ports = [server.address.as_str(), server.address_of("http")];
    let connect = |address| TcpStream::connect(address).expect("connect");
    let _crowd: Vec<_> = (0..100).map(|_| ports.map(connect)).collect();
    // More than the segments that exist can hold.
    let large = vec![0; 4 << 20];
    for sequence in 1..=52 {
        client.publish(1, sequence, &large);
        client.receipt(sequence);
    }
    server.expect_log(&["the open file limit leaves room for"]);
    server.expect_log(&["the log needs its file descriptor"]);
    client.ping();
}

#[test]
fn accepting_resumes_after_descriptors_run_out() {
    let server = Server::start(&[]);
    // The server budgets with the limit it started with, so a lower one makes accept fail.
    let pid = format!("--pid={}", server.child.id());
    let cut = std::process::Command::new("prlimit")
        .args([&pid, "--nofile=64"])
        .status();
    assert!(cut.expect("util-linux is installed").success());
    let mut witness = Client::connected(&server);
    let crowd: Vec<TcpStream> = (0..100)
        .map(|_| TcpStream::connect(&server.address).expect("connect"))
        .collect();
    server.expect_log(&["accepting a connection failed"]);
    witness.ping();
    drop(crowd);
    let mut late = Client::connected(&server);
    late.ping();
    witness.ping();
}
