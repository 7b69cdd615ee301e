//! The last part of a file system, which sends leave to the program and to the draining of backlogs.

use std::io;

use crate::fs::anchored::AnchoredPath;
use crate::syscall::with_path;

const MARGIN_BYTES_MAX: u64 = 1 << 30;

/// Returns the free bytes of the file system of `dir` outside its margin, divided among `shares` logs that
/// may all grow at once. The margin is 5% of the file system or 1 GiB, whichever is smaller.
///
/// # Errors
/// Fails if the file system does not answer.
pub fn room_bytes(dir: &AnchoredPath, shares: usize) -> io::Result<u64> {
    let stat = rustix::fs::fstatvfs(dir.fd())
        .map_err(|error| with_path("measure the free space of", &dir.shown(), &error.into()))?;
    let [total, free] = [stat.f_blocks, stat.f_bavail].map(|it| it.saturating_mul(stat.f_frsize));
    Ok(beyond_margin(total, free) / shares as u64)
}

fn beyond_margin(total: u64, free: u64) -> u64 {
    match total {
        // Some file systems, such as ramfs, report no size.
        0 => u64::MAX,
        _ => free.saturating_sub((total / 20).min(MARGIN_BYTES_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_is_five_percent_or_a_gibibyte() {
        assert_eq!(beyond_margin(1_000, 300), 250);
        assert_eq!(beyond_margin(1_000, 49), 0);
        assert_eq!(beyond_margin(1 << 40, 3 << 30), 2 << 30);
        assert_eq!(beyond_margin(0, 0), u64::MAX);
    }
}
