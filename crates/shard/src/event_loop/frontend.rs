//! Runs the [`Frontend`] of a shard and isolates its panics.

use std::io;

use pelton_broker::Now;

use crate::event_loop::idle::Parker;
use crate::port::{Frontend, FrontendFactory, catch_panic};

/// The installed frontend, if any. One that panics is dropped, which closes its sockets.
#[derive(Default)]
pub(crate) struct FrontendHost {
    frontend: Option<Box<dyn Frontend>>,
}

#[derive(Debug, thiserror::Error)]
#[error("the frontend panicked and was removed")]
pub(crate) struct FrontendPanicked;

impl FrontendHost {
    /// Builds a frontend and replaces the current one with it.
    pub(crate) fn install(&mut self, factory: FrontendFactory, parker: &Parker) -> io::Result<()> {
        self.frontend = Some(factory.build(parker.sockets()?)?);
        Ok(())
    }

    #[inline(always)]
    pub(crate) fn is_installed(&self) -> bool {
        self.frontend.is_some()
    }

    /// Lets the frontend read its ready sockets. Returns the number of items it processed.
    #[inline]
    pub(crate) fn poll(&mut self, parker: &mut Parker, now: Now) -> Result<u32, FrontendPanicked> {
        self.call(|frontend| frontend.poll(parker.ready(), now))
    }

    /// Lets the frontend write its output. Returns the number of items it processed.
    #[inline]
    pub(crate) fn flush(&mut self, now: Now) -> Result<u32, FrontendPanicked> {
        let items = self.call(|frontend| frontend.flush(now))?;
        self.frontend.take_if(|frontend| frontend.is_finished());
        Ok(items)
    }

    #[inline(always)]
    pub(crate) fn has_work(&self, parker: &Parker) -> bool {
        self.frontend
            .as_ref()
            .is_some_and(|frontend| parker.any_ready() || frontend.has_work())
    }

    #[inline(always)]
    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        self.frontend.as_ref()?.next_deadline_ns()
    }

    #[inline]
    fn call(&mut self, f: impl FnOnce(&mut dyn Frontend) -> u32) -> Result<u32, FrontendPanicked> {
        let Some(frontend) = &mut self.frontend else {
            return Ok(0);
        };
        catch_panic(|| f(frontend.as_mut())).ok_or_else(|| {
            self.frontend = None;
            FrontendPanicked
        })
    }
}
