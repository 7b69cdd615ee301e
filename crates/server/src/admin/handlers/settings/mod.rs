//! What can be set on a namespace or a topic: policies, rates, rights, properties and schemas.

pub(in crate::admin) mod permissions;
pub(in crate::admin) mod policies;
pub(in crate::admin) mod properties;
pub(in crate::admin) mod rates;
pub(in crate::admin) mod schemas;
