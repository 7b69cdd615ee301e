//! Measures TCP loopback latency, the baseline for server benchmarks.

use std::hint::spin_loop;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::yield_now;

use pelton_ordered::CompactSort;

use crate::clock::Clock;
use crate::cpu::spawn::spawn_named;

/// Yield periodically, because the echo thread may share this CPU.
const POLLS_PER_YIELD: u32 = 256;

/// Returns the median round trip of `bytes` bytes to an echo thread, in nanoseconds.
///
/// Sends every `every_ns` for `for_ns` and measures from the scheduled send time. The client spins;
/// the echo thread blocks, as a server would.
///
/// # Errors
/// If a socket or thread cannot be created.
pub fn loopback_rtt_ns(bytes: usize, every_ns: u64, for_ns: u64) -> io::Result<u64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (server, _) = listener.accept()?;
    for stream in [&client, &server] {
        stream.set_nodelay(true)?;
    }
    let echo = spawn_named("pelton-limit", move || run_echo(server, bytes))?;
    client.set_nonblocking(true)?;
    let clock = Clock::new();
    let (start_ns, mut message, mut samples) = (clock.now_ns(), vec![1; bytes], Vec::new());
    loop {
        let due_ns = start_ns + samples.len() as u64 * every_ns;
        if due_ns >= start_ns + for_ns && !samples.is_empty() {
            break;
        }
        while clock.now_ns() < due_ns {
            spin_loop();
        }
        client.write_all(&message)?;
        read_spinning(&mut client, &mut message)?;
        samples.push(clock.now_ns() - due_ns);
    }
    drop(client);
    echo.join()
        .map_err(|_| io::Error::other("a measuring thread panicked"))??;
    samples.compact_sort();
    Ok(samples[samples.len() / 2])
}

/// Echoes messages until the peer disconnects.
fn run_echo(mut stream: TcpStream, bytes: usize) -> io::Result<()> {
    let mut message = vec![0; bytes];
    loop {
        match stream.read_exact(&mut message) {
            Ok(()) => stream.write_all(&message)?,
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

fn read_spinning(stream: &mut TcpStream, message: &mut [u8]) -> io::Result<()> {
    let (mut read, mut polls) = (0, 0_u32);
    while read < message.len() {
        match stream.read(&mut message[read..]) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(more) => read += more,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                polls += 1;
                if polls.is_multiple_of(POLLS_PER_YIELD) {
                    yield_now();
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_a_round_trip() {
        let rtt_ns = loopback_rtt_ns(200, 100_000, 5_000_000).expect("loopback");
        assert!(rtt_ns > 500, "{rtt_ns}");
    }
}
