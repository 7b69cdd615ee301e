//! The busy host: a thread that never sleeps, pinned to each CPU.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use anyhow::{Context as _, Result, ensure};

/// The threads run at normal priority until this is dropped.
#[derive(Default)]
pub struct BusyThreads {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl BusyThreads {
    pub fn start() -> Result<BusyThreads> {
        let mut busy = BusyThreads::default();
        for cpu in core_affinity::get_core_ids().context("the allowed CPUs are unknown")? {
            let (stop, (report, pinned)) = (Arc::clone(&busy.stop), crossbeam_channel::bounded(1));
            busy.threads.push(thread::spawn(move || {
                let _ = report.send(core_affinity::set_for_current(cpu));
                // No spin hint: it would let a hypervisor or a sibling thread have the CPU.
                while !stop.load(Ordering::Relaxed) {}
            }));
            ensure!(pinned.recv()?, "cannot pin a thread to CPU {}", cpu.id);
        }
        Ok(busy)
    }
}

impl Drop for BusyThreads {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
