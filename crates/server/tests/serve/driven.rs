//! `pelton bench` as a client of the server.

use std::process::Command;

use serde_json::Value;

use crate::server::Server;

#[test]
fn bench_drives_the_server_and_verifies_every_message() {
    let server = Server::start(&["--shards", "2"]);
    let url = format!("pulsar://{}", server.address);
    let args = ["bench", "--duration", "4", "--json", "-", "--target"];
    let mut command = Command::new(crate::binary());
    let out = command.args(args).arg(&url).output();
    let out = out.expect("run the binary");
    let error = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{error}");
    let report: Value = serde_json::from_slice(&out.stdout).expect(&error);
    assert_eq!(report["target"], url);
    let messages = &report["messages"];
    let count = |name: &str| messages[name].as_u64().expect("a number");
    assert!(count("published") > 0, "{messages}");
    assert_eq!(count("delivered"), count("published"));
    assert_eq!((count("lost"), count("duplicated")), (0, 0));
}
