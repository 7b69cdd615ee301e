//! The parts of Pulsar's policies that are stored, but have no effect.

use pelton_shard::Warnings;
use serde_json::Value;

use super::fields::DELAYED_DELIVERY;
use super::persistence::PERSISTENCE_POLICY;
use super::quotas::QUOTA_POLICY;

/// Pulsar's default. Delivery is as precise as any tick up to this asks for.
const TICK_MS: f64 = 1_000.0;

/// Logs the ignored parts of a policy's stored value. Pulsar's tools always send them, so their
/// defaults do not count.
pub(super) fn warn_of(scope: &str, policy: &str, value: &Value) {
    let exceeds = |it: &Value, default| it.as_f64() > Some(default);
    let warn = |what: &str| {
        pelton_shard::warning!(
            Warnings::of_process(),
            OptionIgnored,
            "{scope:?} ignores {what}"
        );
    };
    match policy {
        DELAYED_DELIVERY if exceeds(&value["tickTime"], TICK_MS) => {
            warn("tickTime, and delivers each message when it is due");
        }
        PERSISTENCE_POLICY if exceeds(&value["managedLedgerMaxMarkDeleteRate"], 0.0) => {
            warn("managedLedgerMaxMarkDeleteRate, and stores acks with the next commit");
        }
        QUOTA_POLICY => {
            let (size, age) = ("destination_storage", "message_age");
            for (limit, own, other) in [("limitSize", size, age), ("limitTime", age, size)] {
                if exceeds(&value[other][limit], 0.0) && value[other][limit] != value[own][limit] {
                    warn(&format!(
                        "the {limit} of its {other} quota; set it with backlogQuotaType={own}"
                    ));
                }
            }
        }
        _ => {}
    }
}
