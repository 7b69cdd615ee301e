//! Ring creation: setup flags with fallbacks for older kernels, and opcode restrictions.

use std::io;
use std::time::Duration;

use io_uring::register::Restriction;
use io_uring::{IoUring, opcode};

/// Retries, 1 ms apart, while recently closed rings release their locked memory.
const ENOMEM_TRIES: u32 = 1000;
/// Register opcodes allowed on a restricted ring: (un)register eventfd, probe, worker affinity,
/// worker limit, (un)register ring descriptor and synchronous cancel.
const REGISTER_ALLOWED: [u8; 8] = [4, 5, 8, 17, 19, 20, 21, 24];

/// A set of setup flags, from 1 (all) to 5 (the fewest).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Step(pub(crate) u8);

/// Tries each step starting at `first`. Falls back on EINVAL and returns any other error.
pub(crate) fn negotiate<R>(
    first: Step,
    mut build: impl FnMut(Step) -> io::Result<R>,
) -> io::Result<(R, Step)> {
    let mut step = Step(first.0.clamp(1, 5));
    loop {
        match build(step) {
            Ok(ring) => return Ok((ring, step)),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) && step.0 < 5 => step.0 += 1,
            Err(error) => return Err(error),
        }
    }
}

/// Returns a builder with the flags of `step`.
pub(crate) fn builder(step: Step, cq_entries: u32) -> io_uring::Builder {
    let mut builder = IoUring::builder();
    builder
        .setup_cqsize(cq_entries)
        .setup_submit_all()
        .dontfork();
    if step.0 <= 3 {
        builder.setup_single_issuer();
    }
    if step.0 <= 2 {
        builder.setup_defer_taskrun();
    } else if step.0 <= 4 {
        builder.setup_coop_taskrun();
    }
    if step.0 <= 4 {
        builder.setup_taskrun_flag();
    }
    if step.0 <= 1 {
        builder.setup_no_sqarray();
    }
    builder
}

/// Creates a ring and returns whether it is restricted. Retries ENOMEM, because after an engine
/// restart the old rings may still hold locked memory.
pub(crate) fn build_with_retry(step: Step, entries: (u32, u32)) -> io::Result<(IoUring, bool)> {
    let mut tries = 0;
    loop {
        match build_ring(step, entries) {
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) && tries < ENOMEM_TRIES => {
                tries += 1;
                // There is no notification to wait for, and this only runs at startup.
                std::thread::sleep(Duration::from_millis(1));
            }
            other => return other,
        }
    }
}

fn build_ring(step: Step, entries: (u32, u32)) -> io::Result<(IoUring, bool)> {
    let ring = builder(step, entries.1)
        .setup_r_disabled()
        .build(entries.0)?;
    let submitter = ring.submitter();
    let operations = [
        opcode::Nop::CODE,
        opcode::Read::CODE,
        opcode::Readv::CODE,
        opcode::Write::CODE,
        opcode::Fsync::CODE,
        opcode::AsyncCancel::CODE,
    ];
    let operations = operations.into_iter().map(Restriction::sqe_op);
    let registrations = REGISTER_ALLOWED.into_iter().map(Restriction::register_op);
    let mut restrictions: Vec<Restriction> = operations.chain(registrations).collect();
    // Restrictions are optional: an unrestricted ring behaves the same.
    let restricted = submitter.register_restrictions(&mut restrictions).is_ok();
    submitter.register_enable_rings()?;
    Ok((ring, restricted))
}
