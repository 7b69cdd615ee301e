//! Whether an engine owns its topics. Only one of an active/standby pair can lose them.

use std::sync::{Arc, OnceLock};

use pelton_shard::Volume;

/// Why an engine does not own its topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// It is the standby, or has handed them over.
    NotOwner,
    /// The other engine has taken them, or will because this one's storage has failed.
    Fenced,
}

/// A loss is final, because an engine that has lost its topics is replaced.
#[derive(Debug, Default)]
pub(crate) struct Ownership {
    loss: OnceLock<Loss>,
    /// A fence closes the volume a moment before `loss` is set.
    volume: Option<Arc<dyn Volume>>,
}

impl Ownership {
    pub(crate) fn loss(&self) -> Option<Loss> {
        let is_fenced = self.volume.as_ref().is_some_and(|it| it.is_closed());
        self.loss
            .get()
            .copied()
            .or(is_fenced.then_some(Loss::Fenced))
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.volume.is_none() && self.loss() == Some(Loss::NotOwner)
    }
}

#[cfg(feature = "cluster")]
impl Ownership {
    pub(crate) fn of(volume: Arc<dyn Volume>) -> Ownership {
        Ownership {
            loss: OnceLock::new(),
            volume: Some(volume),
        }
    }

    pub(crate) fn lose(&self, loss: Loss) {
        let _ = self.loss.set(loss);
    }
}
