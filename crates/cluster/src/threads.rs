//! The threads of a node.

use pelton_shard::{reply, start_threads};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::error::{Error, Result};

/// Dropping this cancels all of a node's I/O.
#[derive(Debug)]
pub(crate) struct Threads {
    /// For leases. Writes to the cache can block the others.
    pub(crate) control: Handle,
    pub(crate) data: DataThreads,
    runtimes: Vec<Runtime>,
}

/// The threads of a node's volumes.
#[derive(Clone, Debug)]
pub(crate) struct DataThreads {
    /// For appends and their connection, so that a commit wakes only one thread.
    pub(crate) commits: Handle,
    /// For replays and packs, which would delay commits.
    pub(crate) bulk: Handle,
}

impl Threads {
    pub(crate) fn start() -> Result<Threads> {
        let start = |name| {
            let runtime = start_threads(|prepare| {
                Builder::new_multi_thread()
                    .worker_threads(1)
                    .thread_name(name)
                    .on_thread_start(prepare)
                    .enable_all()
                    .build()
            });
            runtime.map_err(|error| {
                Error::Local(format!("cannot start the cluster's threads: {error}"))
            })
        };
        let runtimes = vec![
            start("pelton-leases")?,
            start("pelton-appends")?,
            start("pelton-packs")?,
        ];
        let [control, commits, bulk] = [0, 1, 2].map(|index| runtimes[index].handle().clone());
        Ok(Threads {
            control,
            data: DataThreads { commits, bulk },
            runtimes,
        })
    }

    /// Unlike `Runtime::block_on`, this may be called on a thread of another runtime.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (to, from) = reply();
        self.control.spawn(async move { to.send(work.await) });
        from.wait().unwrap_or(Err(Error::Closed))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.runtimes
            .drain(..)
            .for_each(Runtime::shutdown_background);
    }
}

/// Runs `work`, and the tasks that it spawns, on `runtime`. Dropping the future cancels it.
pub(crate) async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let mut task = JoinSet::new();
    task.spawn_on(work, runtime);
    task.join_next()
        .await
        .and_then(Result::ok)
        .unwrap_or(Err(Error::Closed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_and_blocking_threads_block_sigterm() {
        fn blocks_sigterm() -> bool {
            let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
            let mask = status.lines().find_map(|it| it.strip_prefix("SigBlk:\t"));
            u64::from_str_radix(mask.unwrap(), 16).unwrap() & 1 << 14 != 0
        }
        let threads = Threads::start().unwrap();
        let blocking = threads.data.bulk.spawn_blocking(blocks_sigterm);
        let both = threads.run(async { Ok((blocks_sigterm(), blocking.await.unwrap())) });
        assert_eq!(both.unwrap(), (true, true));
        assert!(!blocks_sigterm());
    }
}
