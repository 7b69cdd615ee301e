//! Compares and merges policies field by field.
//!
//! A topic's policy has two writers: the program, and a server that applies what the topic
//! inherits. A field that the program has changed is *overridden*, and the server leaves it alone.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::Policy;

/// The policy that a new partition gets from the existing ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InheritedPolicy {
    /// A valid policy.
    pub policy: Policy,
    /// The JSON names of its overridden fields.
    pub overridden: BTreeSet<String>,
}

impl InheritedPolicy {
    /// Resets the fields in which `other` differs, unless they are overridden.
    pub fn keep_shared_with(&mut self, other: &Policy) {
        if self.policy != *other {
            let unshared = &self.policy.differences(other) - &self.overridden;
            self.policy = self.policy.with_fields_of(&Policy::default(), &unshared);
        }
    }

    /// Returns `policy` with the overridden fields of this one.
    #[must_use]
    pub fn applied_to(&self, policy: &Policy) -> Policy {
        policy.with_fields_of(&self.policy, &self.overridden)
    }
}

impl Policy {
    /// Returns the JSON names of the fields that differ from `other`.
    pub(crate) fn differences(&self, other: &Policy) -> BTreeSet<String> {
        let (own, other) = (fields(self), fields(other));
        let names = own.keys().chain(other.keys());
        let differs = |name: &&String| own.get(*name) != other.get(*name);
        names.filter(differs).cloned().collect()
    }

    /// Returns this policy with the named fields taken from `other`. Both must be valid.
    pub(crate) fn with_fields_of(&self, other: &Policy, names: &BTreeSet<String>) -> Policy {
        let mut merged = fields(self);
        merged.retain(|name, _| !names.contains(name));
        merged.extend(fields(other).into_iter().filter(|it| names.contains(&it.0)));
        Policy {
            age_quota: self.age_quota,
            ..serde_json::from_value(Value::Object(merged)).expect("the fields of valid policies")
        }
    }
}

/// Returns the fields of a policy by their JSON names.
fn fields(policy: &Policy) -> Map<String, Value> {
    match serde_json::json!(policy) {
        Value::Object(fields) => fields,
        _ => unreachable!("a struct is a JSON object"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::DeadLetter;

    #[test]
    fn a_field_that_json_omits_is_compared_and_merged_too() {
        let plain = Policy::default();
        let changed = Policy {
            dead_letter: Some(DeadLetter::default()),
            message_ttl_seconds: 5,
            ..Policy::default()
        };
        let names = plain.differences(&changed);
        assert_eq!(Vec::from_iter(&names), ["deadLetter", "messageTTL"]);
        assert_eq!(changed.differences(&plain), names);
        assert_eq!(plain.with_fields_of(&changed, &names), changed);
        assert_eq!(changed.with_fields_of(&plain, &names), plain);
        assert_eq!(changed.with_fields_of(&plain, &BTreeSet::new()), changed);
    }
}
