//! No job starts before its delay or its backoff, which doubles with each failure.

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::{History, State};

pub(super) struct Backoff;

impl Checker for Backoff {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        if let Event::Started { attempt, entry, .. } = *event {
            let sub = history.attempts[attempt].by.sub;
            let job = history.job(sub, entry);
            if let State::Waiting { earliest, .. } = job.state {
                assert!(
                    earliest <= history.now,
                    "s{sub} starts entry {entry} early, at {:?}: {job:?}",
                    history.now
                );
            }
        }
    }
}
