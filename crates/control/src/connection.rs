//! One request and its response. No step blocks, so a client delays no other.

use std::io::ErrorKind;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use pelton_sys::unix::LocalSocket;

use crate::answers::Answers;
use crate::protocol::{Request, RequestParser, Response, encode_response};
use crate::timer::Timer;

/// How long a client may take to send its request, and may then pause in reading the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Connection<'a> {
    socket: LocalSocket,
    phase: Phase<'a>,
    /// Applies while it waits for the client.
    deadline_ns: u64,
}

enum Phase<'a> {
    Reading(RequestParser),
    /// This continues if the client dies, so that a return of dead letters does not stop halfway.
    Answering(Pin<Box<dyn Future<Output = Response> + 'a>>),
    Writing {
        bytes: Vec<u8>,
        written: usize,
    },
}

impl<'a> Connection<'a> {
    pub(crate) fn new(socket: LocalSocket, timer: &Timer) -> Connection<'a> {
        Connection {
            socket,
            phase: Phase::Reading(RequestParser::default()),
            deadline_ns: timer.after(CLIENT_TIMEOUT),
        }
    }

    pub(crate) fn is_reading(&self) -> bool {
        matches!(self.phase, Phase::Reading(_))
    }

    pub(crate) fn waits_for_client(&self) -> bool {
        !matches!(self.phase, Phase::Answering(_))
    }

    /// Ends the connection with a reason, unless a response has begun.
    pub(crate) fn refuse(self, why: &str) {
        if !matches!(self.phase, Phase::Writing { .. }) {
            // The socket's buffer is empty, so this fits.
            let _ = self.socket.write(&encode_response(&Err(why.to_owned())));
        }
    }

    /// Does all that is possible now. It is ready when the connection has ended.
    pub(crate) fn poll(
        &mut self,
        answers: &'a Answers<'a>,
        timer: &Timer,
        task: &mut Context<'_>,
    ) -> Poll<()> {
        loop {
            let response = match &mut self.phase {
                Phase::Reading(parser) => match read(&self.socket, parser) {
                    Some(Ok(request)) => {
                        self.phase = Phase::Answering(Box::pin(answers.answer(request)));
                        continue;
                    }
                    Some(Err(why)) => Err(why),
                    None if timer.has_passed(self.deadline_ns) => Err(format!(
                        "the request did not arrive within {CLIENT_TIMEOUT:?}"
                    )),
                    None => return Poll::Pending,
                },
                Phase::Answering(answer) => std::task::ready!(answer.as_mut().poll(task)),
                Phase::Writing { bytes, written } => match self.socket.write(&bytes[*written..]) {
                    Ok(count) if *written + count < bytes.len() => {
                        *written += count;
                        self.deadline_ns = timer.after(CLIENT_TIMEOUT);
                        continue;
                    }
                    Err(error)
                        if error.kind() == ErrorKind::WouldBlock
                            && !timer.has_passed(self.deadline_ns) =>
                    {
                        return Poll::Pending;
                    }
                    _ => return Poll::Ready(()),
                },
            };
            let bytes = encode_response(&response);
            self.phase = Phase::Writing { bytes, written: 0 };
        }
    }
}

/// Returns `None` while the request is incomplete.
fn read(socket: &LocalSocket, parser: &mut RequestParser) -> Option<Result<Request, String>> {
    let mut buffer = [0; 4_096];
    loop {
        match socket.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
            Ok(0) | Err(_) => return Some(Err("the request is incomplete".to_owned())),
            Ok(count) => {
                if let Some(result) = parser.push(&buffer[..count]) {
                    return Some(result);
                }
            }
        }
    }
}
