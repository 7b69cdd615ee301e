//! Namespace and topic settings: policies, rates, permissions, properties and schemas.

pub(in crate::admin) mod permissions;
pub(in crate::admin) mod policies;
pub(in crate::admin) mod properties;
pub(in crate::admin) mod rates;
pub(in crate::admin) mod schemas;
