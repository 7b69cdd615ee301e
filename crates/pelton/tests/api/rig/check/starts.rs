//! A job starts only while it waits: not beside its own attempt before that times out, and not
//! after its ack or its last attempt. In a pool, it starts neither during a pause nor after it has
//! expired.

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::{History, State};

pub(super) struct Starts;

impl Checker for Starts {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let Event::Started {
            attempt,
            entry,
            ref seen,
        } = *event
        else {
            return;
        };
        let by = history.attempts[attempt].by;
        let (job, sub) = (history.job(by.sub, entry), &history.subs[by.sub]);
        let may_start = match job.state {
            State::Waiting { .. } | State::Unsure => true,
            // A late ack does not take back a retry that a plain consumer has prefetched.
            State::AckedLate => !by.is_pool || job.changed > sub.flushed,
            _ => false,
        };
        assert!(may_start, "s{} starts entry {entry} again: {job:?}", by.sub);
        // Limits apply to the first job of a batch.
        if by.is_pool && !seen.is_part {
            assert!(
                !sub.is_paused,
                "s{} starts entry {entry} during a pause",
                by.sub
            );
            let is_expired = history.entries[entry].expires_ms[1] <= history.wall_ms;
            assert!(
                !is_expired,
                "s{} starts entry {entry} after it has expired",
                by.sub
            );
        }
    }
}
