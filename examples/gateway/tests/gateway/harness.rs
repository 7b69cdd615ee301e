//! The gateway's process, and a connection to it.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Small segments open quickly, and the log rolls over between kills.
pub(crate) const SEGMENT_BYTES: u64 = 64 << 10;

/// Turns a hang into a failure.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) fn order(client: u64, number: u64, item: u32, quantity: u32) -> Vec<u8> {
    let ids = [client, number].map(u64::to_le_bytes);
    let goods = [item, quantity].map(u32::to_le_bytes);
    [ids.as_flattened(), goods.as_flattened()].concat()
}

pub(crate) struct Gateway {
    process: Child,
    address: String,
    /// What each `topic/subscription` had left to do at the start.
    pub(crate) backlogs: BTreeMap<String, u64>,
}

impl Gateway {
    pub(crate) fn start(dir: &Path) -> Gateway {
        let mut process = Command::new(env!("CARGO_BIN_EXE_order-gateway"))
            .arg(dir)
            .args(["0", &SEGMENT_BYTES.to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let mut gateway = Gateway {
            process,
            address: String::new(),
            backlogs: BTreeMap::new(),
        };
        for line in stdout.lines().map(Result::unwrap) {
            if let Some(address) = line.strip_prefix("listening on ") {
                gateway.address = address.into();
                return gateway;
            }
            let backlog = line.strip_prefix("backlog of ").unwrap();
            let (name, count) = backlog.split_once(": ").unwrap();
            gateway.backlogs.insert(name.into(), count.parse().unwrap());
        }
        panic!("the gateway did not start");
    }

    pub(crate) fn connect(&self) -> Connection {
        let socket = TcpStream::connect(&self.address).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Connection(BufReader::new(socket))
    }

    pub(crate) fn kill(mut self) {
        self.process.kill().unwrap();
        let status = self.process.wait().unwrap();
        assert_eq!(status.signal(), Some(9), "it had ended by itself: {status}");
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn socket(&self) -> &TcpStream {
        self.0.get_ref()
    }

    pub(crate) fn send(&self, bytes: &[u8]) {
        self.socket().write_all(bytes).unwrap();
    }

    /// Returns the next whole line, or `None` if the connection has ended.
    pub(crate) fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        match self.0.read_line(&mut line) {
            Ok(_) => line.strip_suffix('\n').map(String::from),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => None,
            Err(error) => panic!("no reply: {error}"),
        }
    }
}
