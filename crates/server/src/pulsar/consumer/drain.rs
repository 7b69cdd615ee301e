//! Closes a consumer without duplicates: delivery pauses until the client has acked what it holds.

use crate::pulsar::session::Closing;

/// How long to wait for the next ack. Clients group acks for 100 ms.
const ACK_TIMEOUT_NS: u64 = 300_000_000;

/// The delay before the next attempt. Both times double per failure, as a busy client acks rarely.
const RETRY_NS: u64 = 1_000_000_000;
const ATTEMPTS_MAX: u32 = 5;

/// The state of a graceful close.
///
/// A redirect never closes a consumer that has unacked messages: on a timeout, delivery resumes. An
/// attempt does not time out while its count is in flight.
pub(super) struct Drain {
    attempt: Option<Attempt>,
    is_allowed: bool,
    failures: u32,
    retry_ns: u64,
}

struct Attempt {
    closing: Closing,
    deadline_ns: u64,
    /// The result of the last count.
    unacked: u64,
    is_counting: bool,
    /// True if acks have arrived since the last count was requested.
    is_stale: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Count the unacked messages, and call [`Drain::on_count`].
    Count,
    Close(Closing),
}

impl Drain {
    pub(super) fn new(is_allowed: bool) -> Drain {
        Drain {
            attempt: None,
            is_allowed,
            failures: 0,
            retry_ns: 0,
        }
    }

    pub(super) fn is_allowed(&self) -> bool {
        self.is_allowed
    }

    pub(super) fn is_active(&self) -> bool {
        self.attempt.is_some()
    }

    pub(super) fn may_retry(&self, now_ns: u64) -> bool {
        self.is_allowed && self.retry_ns <= now_ns
    }

    pub(super) fn start(&mut self, closing: Closing, now_ns: u64) {
        if self.is_allowed {
            self.attempt.get_or_insert(Attempt {
                closing,
                deadline_ns: now_ns + (ACK_TIMEOUT_NS << self.failures),
                unacked: u64::MAX,
                is_counting: false,
                is_stale: true,
            });
        }
    }

    pub(super) fn cancel(&mut self) {
        self.attempt = None;
    }

    pub(super) fn on_ack(&mut self) {
        if let Some(attempt) = &mut self.attempt {
            attempt.is_stale = true;
        }
    }

    pub(super) fn deadline_ns(&self) -> Option<u64> {
        let attempt = self.attempt.as_ref().filter(|it| !it.is_counting)?;
        Some(attempt.deadline_ns)
    }

    pub(super) fn poll(&mut self, now_ns: u64) -> Option<Action> {
        let attempt = self.attempt.as_mut().filter(|it| !it.is_counting)?;
        if std::mem::take(&mut attempt.is_stale) {
            attempt.is_counting = true;
            return Some(Action::Count);
        }
        if now_ns < attempt.deadline_ns {
            return None;
        }
        if attempt.closing != Closing::Moved {
            return Some(Action::Close(attempt.closing));
        }
        self.attempt = None;
        self.retry_ns = now_ns + (RETRY_NS << self.failures);
        self.failures += 1;
        self.is_allowed = self.failures < ATTEMPTS_MAX;
        None
    }

    /// Takes a count, or `None` if it failed. Returns how to close if everything is acked.
    pub(super) fn on_count(&mut self, unacked: Option<u64>, now_ns: u64) -> Option<Closing> {
        let attempt = self.attempt.as_mut()?;
        attempt.is_counting = false;
        let unacked = unacked?;
        if unacked < attempt.unacked {
            attempt.unacked = unacked;
            attempt.deadline_ns = now_ns + (ACK_TIMEOUT_NS << self.failures);
        }
        (unacked == 0).then_some(attempt.closing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_with_one_unacked(drain: &mut Drain, closing: Closing) {
        drain.start(closing, 0);
        assert_eq!(drain.poll(0), Some(Action::Count));
        assert_eq!(drain.deadline_ns(), None);
        assert_eq!(drain.on_count(Some(1), 0), None);
    }

    #[test]
    fn the_last_ack_closes_the_consumer() {
        let mut drain = Drain::new(true);
        start_with_one_unacked(&mut drain, Closing::Moved);
        drain.on_ack();
        assert_eq!(drain.poll(1), Some(Action::Count));
        assert_eq!(drain.on_count(Some(0), 2), Some(Closing::Moved));
    }

    #[test]
    fn a_redirect_without_acks_backs_off_and_gives_up() {
        let mut drain = Drain::new(true);
        for failures in 0..ATTEMPTS_MAX {
            start_with_one_unacked(&mut drain, Closing::Moved);
            let deadline_ns = ACK_TIMEOUT_NS << failures;
            assert_eq!(drain.deadline_ns(), Some(deadline_ns));
            assert_eq!(drain.poll(deadline_ns), None);
            assert!(!drain.is_active() && !drain.may_retry(deadline_ns));
        }
        assert!(!drain.is_allowed());
    }

    #[test]
    fn an_unload_without_acks_closes_at_the_timeout() {
        let mut drain = Drain::new(true);
        start_with_one_unacked(&mut drain, Closing::Server);
        assert_eq!(drain.poll(ACK_TIMEOUT_NS - 1), None);
        assert_eq!(
            drain.poll(ACK_TIMEOUT_NS),
            Some(Action::Close(Closing::Server))
        );
    }
}
