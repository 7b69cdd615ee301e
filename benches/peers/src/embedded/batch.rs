//! The two ways in which the alternatives put many jobs into one commit.

use std::mem;
use std::sync::{Condvar, Mutex};

use pelton_overview::{Called, Result, Round, Sender};

use super::{BYTES, Job, Trial};

/// Runs the trial on a queue whose `commit` returns once up to `jobs_max` jobs are stored.
pub fn run_commits(
    trial: &Trial<'_>,
    jobs_max: usize,
    commit: impl FnMut(&[Job]) -> Result<()> + Clone + Send,
    called: Called,
) -> Result<Round> {
    trial.run(
        Batches::new(trial.jobs_per_commit(jobs_max), commit),
        called,
    )
}

/// A sender that commits all jobs which are due in one call.
#[derive(Clone)]
pub struct Batches<F> {
    jobs: Vec<Job>,
    jobs_max: usize,
    commit: F,
}

impl<F> Batches<F> {
    pub fn new(jobs_max: usize, commit: F) -> Batches<F> {
        Batches {
            jobs: Vec::new(),
            jobs_max,
            commit,
        }
    }
}

impl<F: FnMut(&[Job]) -> Result<()> + Send> Sender<BYTES> for Batches<F> {
    fn send(&mut self, job: Job) -> Result<()> {
        self.jobs.push(job);
        if self.jobs.len() < self.jobs_max {
            return Ok(());
        }
        self.end_batch()
    }

    fn end_batch(&mut self) -> Result<()> {
        if self.jobs.is_empty() {
            return Ok(());
        }
        let result = (self.commit)(&self.jobs);
        self.jobs.clear();
        result
    }
}

/// A group commit without a thread of its own. A caller that finds no commit under way writes the
/// jobs of all callers that wait.
#[derive(Default)]
pub struct Group {
    state: Mutex<State>,
    committed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: Vec<Job>,
    accepted: u64,
    stored: u64,
    is_writing: bool,
    failure: Option<String>,
}

impl Group {
    /// Returns once `jobs` are stored. `write` gets the number of its first job, and the jobs.
    pub fn store(&self, jobs: &[Job], write: impl Fn(u64, &[Job]) -> Result<()>) -> Result<()> {
        let lock = || self.state.lock().expect("no sender panics");
        let mut state = lock();
        state.waiting.extend_from_slice(jobs);
        state.accepted += jobs.len() as u64;
        let end = state.accepted;
        while state.stored < end {
            if let Some(failure) = &state.failure {
                return Err(failure.as_str().into());
            }
            if state.is_writing {
                state = self.committed.wait(state).expect("no sender panics");
                continue;
            }
            state.is_writing = true;
            let (first, batch) = (state.stored, mem::take(&mut state.waiting));
            drop(state);
            let written = write(first, &batch);
            state = lock();
            match written {
                Ok(()) => state.stored += batch.len() as u64,
                Err(error) => state.failure = Some(error.to_string()),
            }
            state.is_writing = false;
            self.committed.notify_all();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn each_job_is_written_once_before_its_call_returns() {
        let (group, written) = (&Group::default(), &Mutex::new(Vec::new()));
        let write = move |first: u64, jobs: &[Job]| {
            let mut written = written.lock().unwrap();
            assert_eq!(first, written.len() as u64);
            written.extend_from_slice(jobs);
            Ok(())
        };
        thread::scope(|scope| {
            for fill in 0..16 {
                scope.spawn(move || {
                    group.store(&[[fill; BYTES]], write).unwrap();
                    assert!(written.lock().unwrap().contains(&[fill; BYTES]));
                });
            }
        });
        assert_eq!(written.lock().unwrap().len(), 16);
    }

    #[test]
    fn a_failed_commit_fails_every_later_call() {
        let group = Group::default();
        let failed = group.store(&[[0; BYTES]], |_, _| Err("the disk is full".into()));
        let later = group.store(&[[1; BYTES]], |_, _| Ok(()));
        for result in [failed, later] {
            assert_eq!(result.unwrap_err().to_string(), "the disk is full");
        }
    }
}
