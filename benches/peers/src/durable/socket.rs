//! The blocking, buffered connection under every protocol.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Context as _, Result, bail};

use crate::workload::TIMEOUT;

const READ_BYTES: usize = 256 << 10;

pub struct Socket {
    stream: TcpStream,
    /// Bytes that the next [`Socket::exchange`] writes.
    pub out: Vec<u8>,
    /// Received bytes, of which `start..end` are not parsed yet.
    input: Vec<u8>,
    start: usize,
    end: usize,
}

impl Socket {
    pub fn connect(port: u16) -> Result<Socket> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Socket {
            stream,
            out: Vec::new(),
            input: Vec::new(),
            start: 0,
            end: 0,
        })
    }

    pub fn flush(&mut self) -> Result<()> {
        self.stream
            .write_all(&self.out)
            .context("writing to the server")?;
        self.out.clear();
        Ok(())
    }

    /// Writes the output, blocks for input, and calls `parse` until it returns `None`. `parse`
    /// gets the unparsed input and the output buffer, and returns the length of one frame.
    pub fn exchange(
        &mut self,
        mut parse: impl FnMut(&[u8], &mut Vec<u8>) -> Result<Option<usize>>,
    ) -> Result<()> {
        self.flush()?;
        self.input.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        if self.input.len() < self.end + READ_BYTES {
            self.input.resize(self.end + READ_BYTES, 0);
        }
        self.end += match self.stream.read(&mut self.input[self.end..]) {
            Ok(0) => bail!("the server closed the connection"),
            Err(error) if error.kind() == ErrorKind::Interrupted => 0,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                bail!("the server sent nothing for {TIMEOUT:?}")
            }
            read => read.context("reading from the server")?,
        };
        while let Some(bytes) = parse(&self.input[self.start..self.end], &mut self.out)? {
            self.start += bytes;
        }
        Ok(())
    }
}

/// Returns the first line of `input` without its CRLF, or `None` if it is incomplete.
pub fn line(input: &[u8]) -> Result<Option<&str>> {
    let end = input.windows(2).position(|pair| pair == b"\r\n");
    Ok(end.map(|end| str::from_utf8(&input[..end])).transpose()?)
}
