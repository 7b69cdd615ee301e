//! CPU time of a server on this machine, found by the port it listens on.

use std::{fs, net::SocketAddr, path::PathBuf};

use pelton_measure::process_ticks;

/// The unit of times in `/proc`: USER_HZ is 100, whatever the kernel's own tick.
const TICK_NS: u64 = 10_000_000;

/// The process that listens on a port.
#[derive(Clone, Debug)]
pub(crate) struct ServerCpu {
    stat: PathBuf,
}

impl ServerCpu {
    /// Finds the listening process. Returns `None` if it is remote or belongs to another user.
    pub(crate) fn of(address: SocketAddr) -> Option<ServerCpu> {
        if !address.ip().is_loopback() {
            return None;
        }
        let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
        let inode = tables
            .iter()
            .flatten()
            .find_map(|table| listener(table, address.port()))?;
        let socket = PathBuf::from(format!("socket:[{inode}]"));
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let owns_socket = |process: &PathBuf| {
            let files = fs::read_dir(process.join("fd")).into_iter().flatten();
            let mut links = files.flatten().map(|file| fs::read_link(file.path()));
            links.any(|link| link.is_ok_and(|link| link == socket))
        };
        let process = processes.map(|entry| entry.path()).find(owns_socket)?;
        let stat = process.join("stat");
        Some(ServerCpu { stat })
    }

    /// Returns the process's CPU time, including exited threads, at 10 ms resolution. Returns
    /// `None` after it exits.
    pub(crate) fn ns(&self) -> Option<u64> {
        let stat = fs::read_to_string(&self.stat).ok()?;
        Some(process_ticks(&stat)? * TICK_NS)
    }
}

/// Returns the inode of the socket listening on `port` in a `/proc/net/tcp` table.
fn listener(table: &str, port: u16) -> Option<u64> {
    const TCP_LISTEN: &str = "0A";
    let port = format!(":{port:04X}");
    table.lines().find_map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let listens = columns.get(1)?.ends_with(&port) && *columns.get(3)? == TCP_LISTEN;
        listens.then(|| columns.get(9)?.parse().ok()).flatten()
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn finds_process_by_port_and_counts_exited_threads() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let cpu = ServerCpu::of(listener.local_addr().unwrap()).expect("it is this process");
        let enough_ns = cpu.ns().unwrap() + 5 * TICK_NS;
        std::thread::scope(|scope| {
            let busy = scope.spawn(|| while cpu.ns().unwrap() < enough_ns {});
            busy.join().unwrap();
        });
        assert!(cpu.ns().unwrap() >= enough_ns);
    }

    #[test]
    fn only_listening_sockets_match() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:19FA 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        0 11 1\n\
             1: 0100007F:19FA 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 22 1\n";
        assert_eq!(listener(table, 6650), Some(22));
        assert_eq!(listener(table, 50_000), None);
    }
}
