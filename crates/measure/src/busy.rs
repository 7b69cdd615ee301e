//! Threads that keep every CPU busy, as the other work on a shared host would.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};

/// The busy threads could not be started.
#[derive(Debug, thiserror::Error)]
#[error("starting a busy thread on each CPU failed: {0}")]
pub struct BusyError(String);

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
    pub fn start() -> Result<BusyThreads, BusyError> {
        // No spin hint: it would let a hypervisor or a sibling thread have the CPU.
        BusyThreads::repeating(|| ())
    }

    /// Like [`BusyThreads::start`], with threads that call `step` in a loop.
    pub fn repeating(step: fn()) -> Result<BusyThreads, BusyError> {
        let cpus = core_affinity::get_core_ids().unwrap_or_default();
        if cpus.is_empty() {
            return Err(BusyError("the allowed CPUs are unknown".into()));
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
            let thread = thread.map_err(|error| BusyError(error.to_string()))?;
            busy.threads.push(thread);
            if pinned.recv() != Ok(true) {
                return Err(BusyError(format!("cannot pin to CPU {}", cpu.id)));
            }
        }
        Ok(busy)
    }

    /// Returns the number of threads.
    pub fn count(&self) -> usize {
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
