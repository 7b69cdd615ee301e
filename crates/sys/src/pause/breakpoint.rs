//! A hardware breakpoint for the current thread.

use std::os::fd::{FromRawFd, OwnedFd};

const PERF_TYPE_BREAKPOINT: u32 = 5;
const PERF_FLAG_FD_CLOEXEC: libc::c_ulong = 8;
const HW_BREAKPOINT_X: u32 = 4;

const EXCLUDE_KERNEL: u64 = 1 << 5;
const EXCLUDE_HYPERVISOR: u64 = 1 << 6;
const REMOVE_ON_EXEC: u64 = 1 << 36;
const SIGTRAP: u64 = 1 << 37;

/// The start of the kernel's `perf_event_attr`.
#[derive(Default)]
#[repr(C)]
struct Attributes {
    kind: u32,
    size: u32,
    config: u64,
    sample_period: u64,
    sample_type: u64,
    read_format: u64,
    flags: u64,
    wakeup_events: u32,
    bp_type: u32,
    bp_addr: i64,
    bp_len: usize,
}

/// Raises `SIGTRAP` whenever the thread is about to run one instruction, until it is dropped.
pub(super) struct Breakpoint {
    _event: OwnedFd,
}

impl Breakpoint {
    /// Returns `None` before Linux 5.13, and where `perf_event_open` is not allowed.
    pub(super) fn at(address: i64) -> Option<Breakpoint> {
        // Unoptimized, the signal handler shares small functions with the call, and would trap itself.
        if cfg!(debug_assertions) {
            return None;
        }
        let mut attributes = Attributes {
            kind: PERF_TYPE_BREAKPOINT,
            size: size_of::<Attributes>() as u32,
            sample_period: 1,
            flags: EXCLUDE_KERNEL | EXCLUDE_HYPERVISOR | REMOVE_ON_EXEC | SIGTRAP,
            bp_type: HW_BREAKPOINT_X,
            bp_addr: address,
            bp_len: size_of::<libc::c_long>(),
            ..Attributes::default()
        };
        let (this_thread, any_cpu, no_group) = (0, -1, -1);
        // SAFETY: the attributes are valid for the size that they state.
        let fd = unsafe {
            libc::syscall(
                libc::SYS_perf_event_open,
                &raw mut attributes,
                this_thread,
                any_cpu,
                no_group,
                PERF_FLAG_FD_CLOEXEC,
            )
        };
        (fd >= 0).then(|| Breakpoint {
            // SAFETY: the descriptor is new, and has no other owner.
            _event: unsafe { OwnedFd::from_raw_fd(fd as i32) },
        })
    }
}
