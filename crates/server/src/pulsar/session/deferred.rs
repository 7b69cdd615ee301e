//! Serializes the commands for a producer or consumer that is opening, seeking or closing.
//!
//! A client that times out retries or closes under the same id. Running those commands in order
//! prevents a second consumer with that id, which would receive messages that are never read.

use std::collections::{BTreeMap, VecDeque};

use pelton_wire::{Command, Split, encode, split};

use crate::registry::Endpoint;

/// A command that no longer borrows the read buffer.
pub(crate) struct OwnedCommand(Vec<u8>);

impl OwnedCommand {
    pub(crate) fn new<'a>(command: impl Into<Command<'a>>) -> OwnedCommand {
        let mut frame = Vec::new();
        encode(command, &mut frame);
        OwnedCommand(frame)
    }

    pub(crate) fn get(&self) -> Command<'_> {
        match split(&self.0, u32::MAX) {
            Ok(Split::Complete { frame, .. }) => frame.command,
            _ => unreachable!("an encoded command decodes"),
        }
    }
}

/// Queued commands. Those of one endpoint leave in the order in which they arrived.
#[derive(Default)]
pub(crate) struct Deferred {
    held: BTreeMap<Endpoint, VecDeque<OwnedCommand>>,
    ready: VecDeque<OwnedCommand>,
    /// The number of commands in `held` and `ready`.
    len: usize,
}

impl Deferred {
    /// Starts queueing an endpoint's commands. Idempotent.
    pub(crate) fn hold(&mut self, endpoint: impl Into<Endpoint>) {
        self.held.entry(endpoint.into()).or_default();
    }

    /// Queues a command and returns `true` if its endpoint is held.
    pub(crate) fn defer<'a>(
        &mut self,
        endpoint: impl Into<Endpoint>,
        command: impl Into<Command<'a>>,
    ) -> bool {
        let Some(queue) = self.held.get_mut(&endpoint.into()) else {
            return false;
        };
        queue.push_back(OwnedCommand::new(command));
        self.len += 1;
        true
    }

    pub(crate) fn release(&mut self, endpoint: impl Into<Endpoint>) {
        let queue = self.held.remove(&endpoint.into());
        self.ready.extend(queue.unwrap_or_default());
    }

    /// Removes the next released command.
    pub(crate) fn pop(&mut self) -> Option<OwnedCommand> {
        let command = self.ready.pop_front()?;
        self.len -= 1;
        Some(command)
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

#[cfg(test)]
mod tests {
    use pelton_wire::commands::CloseConsumer;

    use super::*;
    use crate::registry::{ConsumerKey, ProducerKey};

    fn close(request_id: u64) -> CloseConsumer<'static> {
        CloseConsumer {
            request_id,
            ..CloseConsumer::default()
        }
    }

    fn released(deferred: &mut Deferred) -> Vec<u64> {
        let request_id = |command: OwnedCommand| match command.get() {
            Command::CloseConsumer(close) => close.request_id,
            other => panic!("{other:?}"),
        };
        std::iter::from_fn(|| deferred.pop())
            .map(request_id)
            .collect()
    }

    #[test]
    fn commands_of_a_held_endpoint_are_released_in_order() {
        let (mut deferred, key) = (Deferred::default(), ConsumerKey(7));
        assert!(!deferred.defer(key, close(1)));
        deferred.hold(key);
        assert!(!deferred.defer(ProducerKey(7), close(1)));
        assert!(deferred.defer(key, close(2)));
        assert!(deferred.defer(key, close(3)));
        assert_eq!((released(&mut deferred), deferred.len()), (vec![], 2));
        deferred.hold(key);
        assert!(deferred.defer(key, close(4)));
        deferred.release(key);
        assert_eq!(released(&mut deferred), [2, 3, 4]);
        deferred.hold(key);
        assert!(deferred.defer(key, close(5)));
        deferred.release(key);
        assert_eq!((released(&mut deferred), deferred.len()), (vec![5], 0));
    }
}
