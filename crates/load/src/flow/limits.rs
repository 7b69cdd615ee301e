//! The setup of the scenes with a rate limit.

use pelton::policy::DispatchRate;
use pelton::{Durability, Engine, Policy, Topic};

use super::harness::Harness;
use crate::error::LoadError;

pub(super) const MS: u64 = 1_000_000;
pub(super) const SECOND: u64 = 1_000 * MS;

/// Opens an in-memory engine with one topic under `policy`.
pub(super) fn limited(policy: &Policy) -> Result<(Harness, Topic), LoadError> {
    let mut harness = Harness::open(Engine::in_memory())?;
    let topic = harness.topic("limited", Durability::Memory)?;
    let setting = topic.update_policy_async(|it| it.clone_from(policy));
    harness.wait(setting)?;
    Ok((harness, topic))
}

pub(super) fn topic_limit(dispatch_rate: DispatchRate) -> Policy {
    let mut policy = Policy::default();
    policy.dispatch_rate = dispatch_rate;
    policy
}
