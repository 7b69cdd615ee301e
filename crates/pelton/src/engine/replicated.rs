//! Opens and closes the engines of an active/standby pair.

use std::sync::Arc;
use std::time::Duration;

use pelton_cluster::{LOG_BYTES, SEGMENT_BYTES};
use pelton_shard::{EngineOptions, Replica, Volume};

use super::builder::Mode;
use super::{Builder, Engine};
use crate::ownership::{Loss, Ownership};
use crate::{Idle, OpenError};

impl Builder {
    /// Returns a builder with the short log that keeps a takeover quick.
    pub(crate) fn replicated() -> Builder {
        Builder::new(None)
            .segment_bytes(SEGMENT_BYTES.into())
            .log_bytes(LOG_BYTES)
    }

    pub(crate) fn effective_memory_limit(&self) -> Result<Option<u64>, OpenError> {
        Ok(self.clone().resolve()?.0.memory.effective_limit())
    }

    /// Checks the options of the active engine, and opens the standby.
    pub(crate) fn open_standby(self) -> Result<Engine, OpenError> {
        self.check_effects(Mode::Pair)?;
        drop(self.reserve_control()?);
        let (options, _) = self.clone().resolve()?;
        options.check_replicated()?;
        let standby = EngineOptions {
            idle: Idle::Park,
            clock: options.clock,
            ..EngineOptions::default()
        };
        let ownership = Ownership::default();
        ownership.lose(Loss::NotOwner);
        let runtime = pelton_shard::open(standby)?;
        let engine = Engine::new(runtime, options.log, Some(Idle::Park), ownership);
        Ok(engine)
    }

    pub(crate) fn open_active(self, volume: Arc<dyn Volume>) -> Result<Engine, OpenError> {
        let control = self.reserve_control();
        let (mut options, waiting) = self.resolve()?;
        let (log, ownership) = (options.log.clone(), Ownership::of(Arc::clone(&volume)));
        options.replica = Some(Replica {
            volume,
            letters: None,
        });
        let mut engine = Engine::new(pelton_shard::open(options)?, log, waiting, ownership);
        // A takeover matters more than the socket.
        if let Err(error) = control.and_then(|it| engine.serve_control(it)) {
            pelton_shard::log!(ERROR, "control_failed", "{error}");
        }
        Ok(engine)
    }
}

impl Engine {
    /// Makes the engine's handles report `loss`, and starts its shutdown.
    pub(crate) fn give_up(&self, loss: Loss, wait: Duration) {
        self.context.shards.ownership().lose(loss);
        self.runtime.start_shutdown(wait, loss == Loss::Fenced);
    }

    pub(crate) fn is_owner(&self) -> bool {
        !self.runtime.is_stopped() && self.context.shards.ownership().loss().is_none()
    }
}
