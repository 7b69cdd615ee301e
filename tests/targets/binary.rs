//! Figures of the `pelton` binary.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use pelton_wire::commands::Connect;

pub(crate) fn pelton(args: &str) -> Command {
    let path = std::env::var_os("PELTON").expect("set PELTON to the binary's absolute path");
    let mut command = Command::new(path);
    command.args(args.split(' ')).stdout(Stdio::piped());
    command
}

fn bench(args: &str) -> serde_json::Value {
    let dir = crate::data_dir();
    let mut command = pelton(&format!("bench {args} --json - --dir"));
    let output = command.arg(dir.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

pub(crate) fn tour(_: &str) -> Option<f64> {
    let start = Instant::now();
    bench("mix --duration 3");
    Some(start.elapsed().as_secs_f64())
}

pub(crate) fn offered_rate(_: &str) -> Option<f64> {
    let report = bench("throughput --rate 200 --duration 2");
    let received = report["latency_ns"]["end_to_end"]["count"].as_f64();
    Some(100.0 * (1.0 - received.expect("a message count") / 400.0))
}

pub(crate) struct Server(pub(crate) Child);

impl Server {
    fn resident_bytes(&self) -> f64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
        let mut words = status
            .split_whitespace()
            .skip_while(|word| *word != "VmRSS:");
        words.nth(1).unwrap().parse::<f64>().unwrap() * 1_024.0
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn idle_connection(_: &str) -> Option<f64> {
    pelton_shard::raise_open_files();
    let dir = crate::data_dir();
    let mut command = pelton("serve --listen 127.0.0.1:0 --admin 127.0.0.1:0 --shard-port-base 0");
    command
        .args(["--durability", "memory", "--data"])
        .arg(dir.path());
    let mut server = Server(command.spawn().unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines();
    let ready = lines.next().expect("the server starts").unwrap();
    let address = ready
        .split(' ')
        .find_map(|url| url.strip_prefix("pulsar://"));
    let mut frame = Vec::new();
    let handshake = Connect {
        client_version: "targets",
        protocol_version: Some(20),
        ..Connect::default()
    };
    pelton_wire::encode(handshake, &mut frame);
    let connect = || {
        let mut stream = TcpStream::connect(address.expect("a service URL")).unwrap();
        stream.write_all(&frame).unwrap();
        assert!(stream.read(&mut [0; 1_024]).unwrap() > 0);
        stream
    };
    let _warm_up = connect();
    let before = server.resident_bytes();
    let idle: Vec<_> = std::iter::repeat_with(connect).take(5_000).collect();
    Some((server.resident_bytes() - before) / idle.len() as f64)
}
