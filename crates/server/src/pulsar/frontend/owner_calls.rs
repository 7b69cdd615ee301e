//! Carries out the registry's requests to this shard's connections.

use std::sync::Arc;

use pelton_shard::rings::QueueReceiver;

use super::table::ConnectionTable;
use crate::registry::{ConnectionKey, Endpoint, OwnerCall, OwnerRequest};

/// Unanswered calls. At most one of them pings any given consumer; later ones fail immediately.
pub(super) struct OwnerCalls {
    inbox: QueueReceiver<OwnerCall>,
    pending: Vec<Pending>,
    timeout_ns: u64,
}

struct Pending {
    call: OwnerCall,
    since_ns: u64,
    is_started: bool,
}

impl OwnerCalls {
    pub(super) fn new(inbox: QueueReceiver<OwnerCall>, timeout_ns: u64) -> OwnerCalls {
        OwnerCalls {
            inbox,
            pending: Vec::new(),
            timeout_ns,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.pending
            .iter()
            .map(|it| it.since_ns + self.timeout_ns)
            .min()
    }

    pub(super) fn receive(&mut self, now_ns: u64) {
        while let Some(call) = self.inbox.pop() {
            if self.pending.iter().any(|it| is_same_probe(&it.call, &call)) {
                call.reply.send(false);
            } else {
                self.pending.push(Pending {
                    call,
                    since_ns: now_ns,
                    is_started: false,
                });
            }
        }
    }

    /// Advances all calls. Returns the connections to close because they did not answer a ping.
    pub(super) fn poll(&mut self, table: &mut ConnectionTable, now_ns: u64) -> Vec<ConnectionKey> {
        let mut dead = Vec::new();
        for mut pending in std::mem::take(&mut self.pending) {
            if pending.call.registration.is_released() {
                pending.call.reply.send(true);
                continue;
            }
            let OwnerCall { owner, request, .. } = pending.call;
            let id = owner.connection;
            let mut has_failed = now_ns >= pending.since_ns + self.timeout_ns;
            if let Some(connection) = table
                .get_mut(id.key)
                .filter(|it| it.id() == id && !dead.contains(&id.key))
            {
                let has_responded = connection.last_heard_ns(now_ns) > pending.since_ns;
                if has_failed && !has_responded && request == OwnerRequest::Ping {
                    dead.push(id.key);
                    has_failed = false;
                } else if pending.is_started {
                    has_failed |= connection.keeps_name(request, owner.endpoint, has_responded);
                } else if connection.start_request(request, owner.endpoint, now_ns) {
                    pending.is_started = true;
                    table.schedule(id.key);
                }
            } else if std::mem::take(&mut pending.is_started) {
                // The connection has closed. Allow time for its endpoints to be detached.
                (pending.since_ns, has_failed) = (now_ns, false);
            }
            match has_failed {
                true => pending.call.reply.send(false),
                false => self.pending.push(pending),
            }
        }
        dead
    }
}

fn is_same_probe(a: &OwnerCall, b: &OwnerCall) -> bool {
    matches!(a.owner.endpoint, Endpoint::Consumer(_))
        && (a.request, b.request) == (OwnerRequest::Ping, OwnerRequest::Ping)
        && Arc::ptr_eq(&a.registration, &b.registration)
}
