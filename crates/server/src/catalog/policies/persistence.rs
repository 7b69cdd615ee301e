//! The number of copies that an operator requires. It is checked when it is set, and changes nothing.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) const PERSISTENCE_POLICY: &str = "persistence";

/// The policy in Pulsar's JSON form.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[serde(expecting = "an object with bookkeeperEnsemble and both quorums")]
pub(crate) struct Persistence {
    bookkeeper_ensemble: i32,
    bookkeeper_write_quorum: i32,
    bookkeeper_ack_quorum: i32,
    #[serde(default)]
    managed_ledger_max_mark_delete_rate: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    managed_ledger_storage_class_name: Option<String>,
}

impl Persistence {
    /// Returns what Pelton provides. A replicated log has three copies, and a receipt waits for two.
    pub(crate) fn provided(is_replicated: bool) -> Persistence {
        let (copies, acks) = if is_replicated { (3, 2) } else { (1, 1) };
        Persistence {
            bookkeeper_ensemble: copies,
            bookkeeper_write_quorum: copies,
            bookkeeper_ack_quorum: acks,
            managed_ledger_max_mark_delete_rate: 0.0,
            managed_ledger_storage_class_name: None,
        }
    }

    pub(in crate::catalog) fn normalize(value: Value) -> Result<Value, String> {
        let policy: Persistence = serde_json::from_value(value).map_err(|it| it.to_string())?;
        match policy.managed_ledger_storage_class_name.as_deref() {
            None | Some("" | "bookkeeper") => Ok(json!(policy)),
            Some(name) => Err(format!("there is no storage class {name:?}")),
        }
    }

    /// Fails with the reason if the policy contradicts itself or asks for more than is provided.
    pub(crate) fn check(&self, is_replicated: bool) -> Result<(), &'static str> {
        let (ensemble, acks) = (self.bookkeeper_ensemble, self.bookkeeper_ack_quorum);
        let provided = Persistence::provided(is_replicated);
        if ![1, acks, self.bookkeeper_write_quorum, ensemble].is_sorted() {
            Err("expected bookkeeperEnsemble >= bookkeeperWriteQuorum >= bookkeeperAckQuorum >= 1")
        } else if ensemble <= provided.bookkeeper_ensemble && acks <= provided.bookkeeper_ack_quorum
        {
            Ok(())
        } else if is_replicated {
            Err(
                "a cluster keeps three copies of a message and sends the receipt after two, so the ensemble and the write quorum can be at most 3, and the ack quorum 2",
            )
        } else {
            Err(
                "a single server keeps one copy of a message, as does a cluster for topics in memory, so the ensemble and both quorums must be 1",
            )
        }
    }
}
