//! One client's socket: orders in, and a line out for each, in the same order.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};

use mio::net::TcpStream;
use pelton::{PendingReply, ReplyError, Topic};
use zerocopy::FromBytes as _;

use crate::Result;
use crate::order::Order;
use crate::session::Session;

/// The most orders that one connection has in the pipeline.
const WINDOW: usize = 64;

pub(crate) struct Connection {
    socket: TcpStream,
    /// Whether a read may find something. mio reports that only once.
    readable: bool,
    input: Vec<u8>,
    session: Option<Session>,
    in_flight: VecDeque<(u64, PendingReply)>,
    output: Vec<u8>,
    /// Set once no more orders are taken. It holds the text that follows the last reply.
    closing: Option<String>,
}

impl Connection {
    pub(crate) fn new(socket: TcpStream) -> Connection {
        Connection {
            socket,
            readable: true,
            input: Vec::new(),
            session: None,
            in_flight: VecDeque::new(),
            output: Vec::new(),
            closing: None,
        }
    }

    pub(crate) fn wake(&mut self) {
        self.readable = true;
    }

    /// Does what is possible without waiting. Returns `false` once the connection is finished.
    pub(crate) fn advance(&mut self, orders: &Topic) -> io::Result<bool> {
        loop {
            self.collect_replies()?;
            self.write()?;
            if self.closing.is_some() {
                return Ok(!self.in_flight.is_empty() || !self.output.is_empty());
            }
            // A client that does not read its replies is not read from, so TCP slows it down.
            if self.in_flight.len() == WINDOW || !self.output.is_empty() {
                return Ok(true);
            }
            match self.take_input(orders) {
                Ok(true) => {}
                Ok(false) => return Ok(true),
                Err(error) => self.closing = Some(format!("error {error}\n")),
            }
        }
    }

    /// Sends one order or reads more input. Returns `false` if it has to wait.
    fn take_input(&mut self, orders: &Topic) -> Result<bool> {
        let Ok((order, _)) = Order::ref_from_prefix(&self.input) else {
            return self.read();
        };
        let open = || Session::open(orders, order.client.get());
        let Some(reply) = self.session.get_or_insert_with(open).request(order)? else {
            return Ok(false);
        };
        self.in_flight.push_back((order.number.get(), reply));
        self.input.drain(..size_of::<Order>());
        Ok(true)
    }

    fn read(&mut self) -> Result<bool> {
        if self.readable {
            let mut buffer = [0; WINDOW * size_of::<Order>()];
            match self.socket.read(&mut buffer) {
                Ok(0) if self.input.is_empty() => self.closing = Some(String::new()),
                Ok(0) => return Err("the input ends within an order".into()),
                Ok(bytes) => self.input.extend_from_slice(&buffer[..bytes]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.readable = false,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(self.readable)
    }

    fn collect_replies(&mut self) -> io::Result<()> {
        while let Some((number, pending)) = self.in_flight.front_mut() {
            match pending.try_take() {
                None => return Ok(()),
                Some(Ok(reply)) => {
                    let text = String::from_utf8_lossy(reply.payload());
                    writeln!(self.output, "{number} {text}")?;
                }
                // The first copy is stored and takes effect. Its reply went to its own request.
                Some(Err(ReplyError::Duplicate { .. })) => {
                    writeln!(self.output, "{number} duplicate")?;
                }
                // The order may be stored or not. The client finds out by resending it.
                Some(Err(error)) => {
                    self.closing = Some(format!("error {error}\n"));
                    self.in_flight.clear();
                }
            }
            self.in_flight.pop_front();
        }
        if let Some(text) = &mut self.closing {
            self.output.extend(std::mem::take(text).bytes());
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match self.socket.write(&self.output) {
                Ok(bytes) => drop(self.output.drain(..bytes)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
