//! A message there and back over TCP inside this machine, with nothing around it: what a server is judged
//! against in the same run (runtime 11.5).

use std::hint::spin_loop;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::yield_now;

use crate::clock::Clock;
use crate::cpu::spawn::spawn_named;

/// Looks at a socket before the CPU is given up: the other side may have none.
const LOOKS: u32 = 256;

/// Round trips of `bytes` to a thread that sends back what it gets, one due each `every_ns`, for
/// `for_ns`: the median from the time each was due, in nanoseconds. This side spins, the other one
/// sleeps until something arrives, as a server does.
///
/// # Errors
/// When the kernel gives no socket or thread.
pub fn loopback_rtt_ns(bytes: usize, every_ns: u64, for_ns: u64) -> io::Result<u64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    for stream in [&near, &far] {
        stream.set_nodelay(true)?;
    }
    let echo = spawn_named("pelton-limit", move || send_back(far, bytes))?;
    near.set_nonblocking(true)?;
    let clock = Clock::new();
    let (start_ns, mut message, mut took) = (clock.now_ns(), vec![1; bytes], Vec::new());
    loop {
        let due_ns = start_ns + took.len() as u64 * every_ns;
        if due_ns >= start_ns + for_ns && !took.is_empty() {
            break;
        }
        while clock.now_ns() < due_ns {
            spin_loop();
        }
        near.write_all(&message)?;
        read_spinning(&mut near, &mut message)?;
        took.push(clock.now_ns() - due_ns);
    }
    drop(near);
    echo.join()
        .map_err(|_| io::Error::other("a measuring thread panicked"))??;
    took.sort_unstable();
    Ok(took[took.len() / 2])
}

/// Until the other side is gone.
fn send_back(mut stream: TcpStream, bytes: usize) -> io::Result<()> {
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
    let (mut read, mut looks) = (0, 0_u32);
    while read < message.len() {
        match stream.read(&mut message[read..]) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(more) => read += more,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                looks += 1;
                if looks.is_multiple_of(LOOKS) {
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
    fn a_round_trip_takes_time_and_ends() {
        let rtt_ns = loopback_rtt_ns(200, 100_000, 5_000_000).expect("loopback");
        assert!(rtt_ns > 500, "{rtt_ns}");
    }
}
