//! Consumers that can forward outputs to other topics: handlers and exactly-once stages.

pub(super) mod handler;
pub(super) mod numbering;
pub(super) mod outbox;
pub(super) mod stage;
pub(super) mod stage_builder;
