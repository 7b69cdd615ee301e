//! Backlog quotas. The size quota and the age quota are set, inherited and removed independently.
//!
//! `backlogQuotaMap` has the quotas by type. A map with only a `destination_storage` entry sets
//! both limits, and on a topic, a map with a size quota also overrides the namespace's age quota.

use pelton_shard::broker::BacklogQuota;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::Refusal;

/// The name under which quotas are stored among the other policies.
pub(crate) const QUOTA_POLICY: &str = "backlogQuota";

/// The name under which the admin API lists quotas by type.
pub(crate) const QUOTA_MAP: &str = "backlogQuotaMap";

const UNLIMITED: i64 = -1;

/// Pulsar's `backlogQuotaType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum QuotaType {
    DestinationStorage,
    MessageAge,
}

/// The quotas of a namespace or topic, in the JSON form of `backlogQuotaMap`. Only `limit_size` of the
/// size quota and `limit_time` of the age quota take effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Quotas {
    #[serde(
        rename = "destination_storage",
        skip_serializing_if = "Option::is_none"
    )]
    size: Option<BacklogQuota>,
    #[serde(rename = "message_age", skip_serializing_if = "Option::is_none")]
    age: Option<BacklogQuota>,
}

impl Quotas {
    /// Parses a request body. Without a type it sets both quotas.
    pub(crate) fn parse(mut body: Value, only: Option<QuotaType>) -> Result<Quotas, Refusal> {
        let fields = body
            .as_object_mut()
            .ok_or_else(|| invalid("expected a JSON object"))?;
        // Java's client also sends `limit`, the deprecated name of `limitSize`.
        if let Some(limit) = fields.remove("limit") {
            fields.entry("limitSize").or_insert(limit);
        }
        if let Some(only) = only {
            let (own, other) = match only {
                QuotaType::DestinationStorage => ("limitSize", "limitTime"),
                QuotaType::MessageAge => ("limitTime", "limitSize"),
            };
            if !fields.contains_key(own) {
                return Err(invalid(format!("this backlogQuotaType requires {own}")));
            }
            // The other limit has no effect. As in Pulsar, it is kept only to be read back.
            fields.retain(|key, value| key != other || value.as_i64() >= Some(UNLIMITED));
        }
        let quota: BacklogQuota = serde_json::from_value(body).map_err(invalid)?;
        if quota.limit_size.min(quota.limit_time) < UNLIMITED {
            return Err(invalid("a limit is 0 or more, or -1 (none)"));
        }
        let of_type = |kind| (only == Some(kind)).then_some(quota);
        Ok(match only {
            None => Quotas::untyped(quota),
            Some(_) => Quotas {
                size: of_type(QuotaType::DestinationStorage),
                age: of_type(QuotaType::MessageAge),
            },
        })
    }

    /// Parses the body of `backlogQuotaMap`. A lone size entry is untyped, and may carry both limits.
    pub(crate) fn parse_map(body: Value) -> Result<Quotas, Refusal> {
        let entries: serde_json::Map<_, _> = serde_json::from_value(body).map_err(invalid)?;
        let (mut quotas, is_typed) = (Quotas::default(), entries.contains_key("message_age"));
        for (name, entry) in entries {
            let kind = serde_json::from_value(name.into()).map_err(invalid)?;
            quotas = quotas.or(Quotas::parse(entry, is_typed.then_some(kind))?);
        }
        Ok(quotas)
    }

    /// Reads a stored value. Older versions stored a single untyped quota.
    pub(crate) fn stored(value: Option<Value>) -> Result<Quotas, Refusal> {
        let Some(value) = value else {
            return Ok(Quotas::default());
        };
        Quotas::deserialize(&value).or_else(|_| Quotas::parse(value, None))
    }

    /// Both quotas from one value. Clients fill the limit they do not use with 0, which would otherwise
    /// evict or block everything and leave the other limit without meaning.
    pub(crate) fn untyped(mut quota: BacklogQuota) -> Quotas {
        match (quota.limit_size, quota.limit_time) {
            (1.., 0) => quota.limit_time = UNLIMITED,
            (0, 1..) => quota.limit_size = UNLIMITED,
            _ => {}
        }
        Quotas {
            size: Some(quota),
            age: Some(BacklogQuota {
                limit_size: UNLIMITED,
                ..quota
            }),
        }
    }

    /// Takes one type, or both, from `new`.
    pub(in crate::catalog) fn replace(self, only: Option<QuotaType>, new: Quotas) -> Quotas {
        match only {
            None => new,
            Some(QuotaType::DestinationStorage) => Quotas {
                size: new.size,
                ..self
            },
            Some(QuotaType::MessageAge) => {
                // A request without a type leaves a copy of the age limit in the size quota, which would
                // be out of date now.
                let old_age = self.age.map(|age| age.limit_time);
                let size = self
                    .size
                    .map(|size| match old_age == Some(size.limit_time) {
                        true => BacklogQuota {
                            limit_time: UNLIMITED,
                            ..size
                        },
                        false => size,
                    });
                Quotas { size, age: new.age }
            }
        }
    }

    /// Fills each unset type from an enclosing scope.
    pub(crate) fn or(self, outer: Quotas) -> Quotas {
        Quotas {
            size: self.size.or(outer.size),
            age: self.age.or(outer.age),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Quotas::default()
    }

    /// Returns the map that clients read, which [`Self::parse_map`] turns into the same limits.
    ///
    /// Beside a size quota, an age quota that limits nothing is left out. But a lone size entry is
    /// untyped, so one is shown wherever the size quota's `limit_time` would otherwise become a limit.
    pub(crate) fn for_display(self) -> Quotas {
        let Some(size) = self.size else {
            return self;
        };
        let implied = Quotas::untyped(size).age.filter(|age| age.limit_time >= 0);
        let unlimited = implied.map(|age| BacklogQuota {
            limit_time: UNLIMITED,
            ..age
        });
        Quotas {
            age: self.age.filter(|age| age.limit_time >= 0).or(unlimited),
            ..self
        }
    }

    /// One type, or both limits with the size quota's action (the age quota's if size is unlimited).
    pub(crate) fn get(&self, only: Option<QuotaType>) -> Option<BacklogQuota> {
        match only {
            Some(QuotaType::DestinationStorage) => self.size,
            Some(QuotaType::MessageAge) => self.age,
            None => Some(BacklogQuota {
                limit_size: self.size.map_or(UNLIMITED, |size| size.limit_size),
                limit_time: self.age.map_or(UNLIMITED, |age| age.limit_time),
                policy: self
                    .size
                    .filter(|size| size.limit_size >= 0)
                    .or(self.age)
                    .or(self.size)?
                    .policy,
            }),
        }
    }

    /// The quota for the topic's policy, and the age quota if it needs a different action.
    pub(super) fn for_engine(&self) -> (BacklogQuota, Option<BacklogQuota>) {
        let mut merged = self.get(None).unwrap_or_default();
        let age = self
            .age
            .filter(|age| age.limit_time >= 0 && age.policy != merged.policy)
            .map(|age| BacklogQuota {
                limit_size: UNLIMITED,
                ..age
            });
        if age.is_some() {
            merged.limit_time = UNLIMITED;
        }
        (merged, age)
    }
}

fn invalid(reason: impl std::fmt::Display) -> Refusal {
    Refusal::not_allowed(format!(
        "the value of {QUOTA_POLICY} is not valid: {reason}"
    ))
}
