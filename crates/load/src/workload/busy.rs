//! Threads that keep every CPU busy, as the other work on a shared host would.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};

use crate::error::LoadError;

/// One thread per allowed CPU, each pinned and running at normal priority until this is dropped.
#[derive(Debug)]
pub struct BusyThreads {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl BusyThreads {
    /// Returns once every thread runs on its CPU.
    ///
    /// # Errors
    /// If a thread cannot be started or pinned.
    pub fn start() -> Result<BusyThreads, LoadError> {
        // No spin hint: it would let a hypervisor or a sibling thread have the CPU.
        BusyThreads::repeating(|| ())
    }

    /// Like [`BusyThreads::start`], with threads that call `step` in a loop.
    pub(crate) fn repeating(step: fn()) -> Result<BusyThreads, LoadError> {
        let cpus = core_affinity::get_core_ids().unwrap_or_default();
        if cpus.is_empty() {
            return Err(LoadError::Busy("the allowed CPUs are unknown".into()));
        }
        let mut busy = BusyThreads {
            stop: Arc::default(),
            threads: Vec::new(),
        };
        for cpu in cpus {
            let (stop, (report, pinned)) = (Arc::clone(&busy.stop), crossbeam_channel::bounded(1));
            let thread = Builder::new().name("pelton-busy".into()).spawn(move || {
                let _ = report.send(core_affinity::set_for_current(cpu));
                while !stop.load(Ordering::Relaxed) {
                    step();
                }
            });
            let thread = thread.map_err(|error| LoadError::Busy(error.to_string()))?;
            busy.threads.push(thread);
            if pinned.recv() != Ok(true) {
                return Err(LoadError::Busy(format!("cannot pin to CPU {}", cpu.id)));
            }
        }
        Ok(busy)
    }

    pub(crate) fn count(&self) -> usize {
        self.threads.len()
    }
}

impl Drop for BusyThreads {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // The loop cannot panic.
            let _ = thread.join();
        }
    }
}
