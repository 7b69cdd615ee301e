//! A client of NATS JetStream.

use std::io::Write as _;

use anyhow::{Context as _, Result, bail, ensure};

use super::client::{BYTES, Client, Producer};
use super::socket::{Socket, line};
use crate::workload::Checker;

pub struct Nats(Socket);

impl Nats {
    /// Creates a stream on disk and a pull consumer that writes nothing there.
    pub fn connect(port: u16) -> Result<Nats> {
        let mut nats = Nats(Socket::connect(port)?);
        let hello = b"CONNECT {\"verbose\":false}\r\nSUB reply 1\r\n";
        nats.0.out.extend_from_slice(hello);
        nats.call(
            "$JS.API.STREAM.CREATE.peers",
            r#"{"name":"peers","subjects":["peers"],"storage":"file","num_replicas":1}"#,
        )?;
        nats.call(
            "$JS.API.CONSUMER.CREATE.peers.peers",
            r#"{"stream_name":"peers","config":{"durable_name":"peers","ack_policy":"none","mem_storage":true}}"#,
        )?;
        Ok(nats)
    }

    fn publish(&mut self, subject: &str, payload: &[u8]) {
        let out = &mut self.0.out;
        let _ = write!(out, "PUB {subject} reply {}\r\n", payload.len());
        out.extend_from_slice(payload);
        out.extend_from_slice(b"\r\n");
    }

    fn call(&mut self, subject: &str, request: &str) -> Result<()> {
        self.publish(subject, request.as_bytes());
        while self.receive(check_reply)? == 0 {}
        Ok(())
    }

    /// Blocks for input and returns the number of payloads passed to `handle`.
    fn receive(&mut self, mut handle: impl FnMut(&[u8]) -> Result<()>) -> Result<u64> {
        let mut payloads = 0;
        self.0.exchange(|input, out| {
            let Some(line) = line(input)? else {
                return Ok(None);
            };
            let head = line.len() + 2;
            match line.split_once(' ').unwrap_or((line, "")) {
                ("MSG", rest) => {
                    let (_, bytes) = rest.rsplit_once(' ').context("MSG has no length")?;
                    let end = head + bytes.parse::<usize>()?;
                    if input.len() < end + 2 {
                        return Ok(None);
                    }
                    handle(&input[head..end])?;
                    payloads += 1;
                    return Ok(Some(end + 2));
                }
                ("PING", _) => out.extend_from_slice(b"PONG\r\n"),
                ("INFO", _) => {}
                _ => bail!("NATS replied {line}"),
            }
            Ok(Some(head))
        })?;
        Ok(payloads)
    }
}

fn check_reply(reply: &[u8]) -> Result<()> {
    let reply = str::from_utf8(reply)?;
    ensure!(
        reply.starts_with('{') && !reply.contains("\"error\""),
        "NATS replied {reply:?}"
    );
    Ok(())
}

impl Producer for Nats {
    fn push(&mut self, _: u64, message: &[u8]) {
        self.publish("peers", message);
    }

    fn receipts(&mut self) -> Result<u64> {
        self.receive(check_reply)
    }
}

impl Client for Nats {
    fn read(&mut self, count: u64, checker: &mut Checker<BYTES>) -> Result<()> {
        let until = checker.received() + count;
        self.publish(
            "$JS.API.CONSUMER.MSG.NEXT.peers.peers",
            count.to_string().as_bytes(),
        );
        while checker.received() < until {
            self.receive(|message| {
                checker.check(message);
                Ok(())
            })?;
        }
        Ok(())
    }
}
