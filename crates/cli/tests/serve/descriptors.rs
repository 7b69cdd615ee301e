//! Connections leave the log the file descriptors it needs.

use std::net::TcpStream;

use pelton_wire::commands::SubType;

use crate::server::Server;

#[test]
fn the_log_grows_while_clients_hold_all_the_connections_they_can() {
    let limited = [
        "bash",
        "-c",
        "ulimit -n 96; exec \"$0\" \"$@\"",
        crate::binary(),
    ];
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
