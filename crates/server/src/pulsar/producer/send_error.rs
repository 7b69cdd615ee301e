//! Chooses the code of a SEND_ERROR, to which client libraries react differently.
//!
//! | client | `NotAllowed` | `Checksum` | `Persistence` |
//! |---|---|---|---|
//! | Java | fails the message | resends, unless its copy is corrupt | reopens the producer, resends |
//! | C++, Python, Node.js | reconnects, resends | fails the message | reconnects, resends |
//! | Go | ignores all later receipts | reconnects, resends | reconnects, resends |

use pelton_shard::broker::StopOn;
use pelton_wire::ServerError;

/// A family of client libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientKind {
    Cpp,
    Go,
    /// Reports every SEND_ERROR to its caller and keeps using the producer.
    NeverResends,
    /// Java, and unknown clients.
    Standard,
}

impl ClientKind {
    pub(crate) fn from_version(version: &str) -> ClientKind {
        const KNOWN: [(&str, ClientKind); 7] = [
            ("Pulsar-CPP", ClientKind::Cpp),
            ("Pulsar Go", ClientKind::Go),
            ("Pulsar-Go", ClientKind::Go),
            ("pulsar-rs", ClientKind::NeverResends),
            ("magnetar/", ClientKind::NeverResends),
            ("Pulsar-Flex", ClientKind::NeverResends),
            ("pelton-bench", ClientKind::NeverResends),
        ];
        let known = KNOWN.iter().find(|(name, _)| version.starts_with(name));
        known.map_or(ClientKind::Standard, |&(_, kind)| kind)
    }

    /// The refusals that stop this client's producers.
    pub(crate) fn stop_on(self) -> StopOn {
        match self {
            ClientKind::NeverResends => StopOn::Quota,
            _ => StopOn::Refusal,
        }
    }

    /// The code to send in place of `code`. The error text always names the real cause.
    pub(crate) fn error_code(self, code: ServerError, is_chunk: bool) -> ServerError {
        use ServerError::{Checksum, NotAllowed, Persistence};
        match (self, code) {
            (ClientKind::NeverResends, _) => code,
            // Clients report only the last chunk's outcome. If one dropped an earlier chunk, it
            // would report success for a message that no consumer can assemble.
            (_, NotAllowed | Checksum) if is_chunk => Persistence,
            (ClientKind::Cpp, NotAllowed) => Checksum,
            // No code fails a single message. With this one the send timeout does.
            (ClientKind::Go, NotAllowed) => Persistence,
            _ => code,
        }
    }
}
