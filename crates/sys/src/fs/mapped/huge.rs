//! Buffers for disk I/O that lie in huge pages.
//!
//! They have mappings of their own. On the heap, the advice would outlast the buffer, and the program's
//! later faults there could wait for the kernel to compact memory.

use std::io;
use std::ptr::NonNull;

use pelton_rings::AlignedBytes;

use super::MappedWords;

struct MappedBytes(MappedWords);

impl AsMut<[u8]> for MappedBytes {
    fn as_mut(&mut self) -> &mut [u8] {
        let words = self.0.as_mut();
        let len = size_of_val(words);
        // SAFETY: these are the borrowed words, which are valid whatever their bytes are.
        unsafe { NonNull::slice_from_raw_parts(NonNull::from(words).cast(), len).as_mut() }
    }
}

/// Returns `count` zeroed buffers of `bytes`, a multiple of 4 KiB. They share one mapping, which ends with the
/// last of them. It is touched, which can take milliseconds, and has huge pages if the kernel provides them.
///
/// # Errors
/// If the kernel refuses the mapping.
pub fn map_huge_buffers(bytes: usize, count: usize) -> io::Result<Vec<AlignedBytes>> {
    let mut rest = MappedWords::anonymous((bytes / 8).saturating_mul(count))?;
    let buffer = |_| AlignedBytes::lent(Box::new(MappedBytes(rest.take_front(bytes / 8))));
    Ok((0..count).map(buffer).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_adjacent_from_a_huge_page_on_and_outlive_each_other() {
        let mut buffers = map_huge_buffers(1 << 20, 2).unwrap();
        let starts = Vec::from_iter(buffers.iter().map(|it| it.as_slice().as_ptr().addr()));
        assert_eq!((starts[0] % (2 << 20), starts[1] - starts[0]), (0, 1 << 20));
        let mut last = buffers.pop().unwrap();
        buffers[0].as_mut_slice().fill(1);
        drop(buffers);
        assert!(last.is_lent() && last.as_slice().iter().all(|&it| it == 0));
        last.as_mut_slice().fill(2);
        assert!(map_huge_buffers(1 << 60, 64).is_err());
    }
}
