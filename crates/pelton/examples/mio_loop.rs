//! Runs a socket and a durable topic in one mio loop, which has no timeout. Each datagram is stored,
//! and answered once a consumer has received it.
//!
//! `cargo run -p pelton --example mio_loop`

use std::error::Error;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use pelton::Engine;

const ENGINE: Token = Token(0);
const SOCKET: Token = Token(1);
const ORDERS: usize = 5;

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let (engine, mut driver) = Engine::builder(dir.path()).open_driven()?;
    let topic = driver.run_until(engine.topic("orders").begin())?;
    let mut consumer = driver.run_until(topic.subscribe("replies").begin())?;
    let sender = driver.run_until(topic.sender().begin())?;

    let (socket, client) = UnixDatagram::pair()?;
    socket.set_nonblocking(true)?;
    let client = std::thread::Builder::new().spawn(move || place_orders(&client))?;

    let mut poll = Poll::new()?;
    for (fd, token) in [(driver.as_raw_fd(), ENGINE), (socket.as_raw_fd(), SOCKET)] {
        poll.registry()
            .register(&mut SourceFd(&fd), token, Interest::READABLE)?;
    }

    let (mut events, mut buffer, mut answered) = (Events::with_capacity(16), [0; 64], 0);
    while answered < ORDERS {
        match poll.poll(&mut events, None) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            result => result?,
        }
        for event in &events {
            if event.token() == SOCKET {
                loop {
                    match socket.recv(&mut buffer) {
                        // The send makes the engine's descriptor readable.
                        Ok(bytes) => drop(sender.send(&buffer[..bytes])?),
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                        Err(error) => return Err(error.into()),
                    }
                }
                continue;
            }
            // One turn is enough: work that remains raises another event.
            driver.run_once();
            while let Some(order) = consumer.try_recv_message()? {
                socket.send(order.payload())?;
                order.ack();
                answered += 1;
            }
        }
    }
    client.join().expect("the client does not panic")?;
    Ok(())
}

/// Sends each order after the answer to the previous one.
fn place_orders(socket: &UnixDatagram) -> io::Result<()> {
    let mut buffer = [0; 64];
    for number in 1..=ORDERS {
        let order = format!("order {number}");
        socket.send(order.as_bytes())?;
        let bytes = socket.recv(&mut buffer)?;
        assert_eq!(&buffer[..bytes], order.as_bytes());
        println!("{order} is stored");
    }
    Ok(())
}

#[test]
fn every_order_is_answered() {
    main().unwrap();
}
