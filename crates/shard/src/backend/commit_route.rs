//! Chooses between io_uring and the commit thread for each commit.
//!
//! On an idle host io_uring is faster, because it saves two thread wake-ups and the shard can poll
//! for the result. On a busy host most of its commits stall until the next scheduler tick, and
//! those of the thread do not. So a stall moves commits to the thread for a while, and for much
//! longer if io_uring stalls again soon after.

use pelton_sys::CommitRoute;

/// Larger commits take so long that wake-ups do not matter, and the thread spares the shard the
/// work of submitting them.
const RING_BYTES_MAX: usize = 64 << 10;
/// A commit that takes this long has waited for a CPU, or its disk is too slow to gain anything
/// from io_uring.
const STALL_NS: u64 = 1_000_000;
/// Commits sent to the thread after an isolated stall.
const DETOUR_MIN: u32 = 4;
const DETOUR_GROWTH: u32 = 16;
/// On a host that stays busy, one commit in this many tries io_uring.
const DETOUR_MAX: u32 = 16_384;
/// Prompt commits on io_uring after which a stall counts as isolated.
const PROMPT_MIN: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct CommitRouter {
    /// Length of the last detour, or 0 if io_uring has been prompt since.
    detour: u32,
    detour_left: u32,
    /// Commits on io_uring since the last stall.
    prompt: u32,
}

impl CommitRouter {
    /// Returns the route of the next commit.
    pub(super) fn next(&mut self, bytes: usize) -> CommitRoute {
        if bytes <= RING_BYTES_MAX && self.detour_left == 0 {
            return CommitRoute::Ring;
        }
        self.detour_left = self.detour_left.saturating_sub(1);
        CommitRoute::Thread
    }

    /// Records the duration of a commit that was routed to io_uring.
    pub(super) fn on_ring_commit(&mut self, took_ns: u64) {
        if took_ns >= STALL_NS {
            self.detour = (self.detour * DETOUR_GROWTH).clamp(DETOUR_MIN, DETOUR_MAX);
            (self.detour_left, self.prompt) = (self.detour, 0);
        } else if self.prompt < PROMPT_MIN {
            self.prompt += 1;
        } else {
            self.detour = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Routes small commits and returns the numbers of those that took io_uring.
    fn on_ring(router: &mut CommitRouter, commits: u32, stalls: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut taken = Vec::new();
        for commit in 0..commits {
            if router.next(4096) == CommitRoute::Ring {
                router.on_ring_commit(if stalls(commit) { 4_000_000 } else { 150_000 });
                taken.push(commit);
            }
        }
        taken
    }

    #[test]
    fn a_busy_host_stalls_few_commits_and_an_idle_one_returns_to_the_ring() {
        let mut router = CommitRouter::default();
        let stalled = on_ring(&mut router, 40_000, |_| true);
        assert_eq!(stalled, [0, 5, 70, 1_095, 17_480, 33_865]);
        on_ring(&mut router, DETOUR_MAX, |_| false);
        assert_eq!(on_ring(&mut router, 100, |_| false).len(), 100);
    }

    #[test]
    fn isolated_stalls_cause_short_detours() {
        let taken = on_ring(&mut CommitRouter::default(), 10_000, |it| it % 500 == 0);
        assert_eq!(taken.len() as u32, 10_000 - 20 * DETOUR_MIN);
    }

    #[test]
    fn a_large_commit_takes_the_thread_and_leaves_the_route_of_small_ones() {
        let mut router = CommitRouter::default();
        assert_eq!(router.next(RING_BYTES_MAX + 4096), CommitRoute::Thread);
        assert_eq!(router.next(RING_BYTES_MAX), CommitRoute::Ring);
    }
}
