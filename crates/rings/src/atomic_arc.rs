//! An `Option<Arc<T>>` that threads load and replace without a lock.
//!
//! A load has to raise the reference count of a value that another thread may be freeing. So it first
//! *pins* the value, by adding to a count in the spare bits of the pointer. A thread that replaces the value
//! turns each pin into a real reference, which the loader gives up afterwards.
//!
//! The crate `arc-swap` has cheaper loads, but each of its writes visits a record of every thread that has
//! ever loaded. Here no call depends on the number of threads.

use std::fmt;
use std::marker::PhantomData;

use crate::sync::{Arc, AtomicUsize, Ordering};

/// Whether the top byte of a pointer can have a tag, as it does on AArch64 with memory tagging or
/// HWASan.
const HAS_TAGS: bool = cfg!(target_arch = "aarch64");

/// Linux gives a process only addresses of this many bits, unless it asks for higher ones.
const ADDRESS_BITS: u32 = 48;
/// An `Arc` starts with its counts, so this many low bits of its address are zero.
const ALIGNED_BITS: u32 = 3;
const TAG_SHIFT: u32 = 56;

/// One pin. The bits below it hold a packed pointer.
const PIN: usize = 1 << (ADDRESS_BITS + if HAS_TAGS { 8 - ALIGNED_BITS } else { 0 });

/// An `Option<Arc<T>>` that threads load and replace without a lock.
pub struct AtomicArc<T> {
    /// The pins, and the address of the value or 0. It owns one reference to that value.
    word: AtomicUsize,
    value: PhantomData<Option<Arc<T>>>,
}

fn address(word: usize) -> usize {
    word % PIN
}

/// Drops the bits of a pointer that are always zero, if a tag needs their room.
fn pack(pointer: usize, has_tags: bool) -> usize {
    if !has_tags {
        return pointer;
    }
    let address = (pointer % (1 << ADDRESS_BITS)) >> ALIGNED_BITS;
    address | (pointer >> TAG_SHIFT) << (ADDRESS_BITS - ALIGNED_BITS)
}

fn unpack(packed: usize, has_tags: bool) -> usize {
    if !has_tags {
        return packed;
    }
    let address = (packed << ALIGNED_BITS) % (1 << ADDRESS_BITS);
    address | (packed >> (ADDRESS_BITS - ALIGNED_BITS)) << TAG_SHIFT
}

fn address_of<T>(value: &Arc<T>) -> usize {
    pack(Arc::as_ptr(value).addr(), HAS_TAGS)
}

fn pointer<T>(word: usize) -> *const T {
    std::ptr::with_exposed_provenance(unpack(address(word), HAS_TAGS))
}

fn into_word<T>(value: Option<Arc<T>>) -> usize {
    let pointer = value.map_or(0, |it| Arc::into_raw(it).expose_provenance());
    let word = pack(pointer, HAS_TAGS);
    let fits = word < PIN && unpack(word, HAS_TAGS) == pointer;
    assert!(fits, "an address has at most 48 bits");
    word
}

/// # Safety
/// The caller must own a reference to the value of `word`, if that has one, and gives it up.
unsafe fn from_word<T>(word: usize) -> Option<Arc<T>> {
    // SAFETY: the address is from `into_word`, and the caller owns the reference.
    (address(word) != 0).then(|| unsafe { Arc::from_raw(pointer(word)) })
}

impl<T> AtomicArc<T> {
    /// Creates a cell that holds `value`.
    #[must_use]
    pub fn new(value: Option<Arc<T>>) -> AtomicArc<T> {
        AtomicArc {
            word: AtomicUsize::new(into_word(value)),
            value: PhantomData,
        }
    }

    /// Returns whether it holds no value. It writes to no shared memory.
    #[inline]
    pub fn is_none(&self) -> bool {
        address(self.word.load(Ordering::Acquire)) == 0
    }

    /// Returns whether it holds this very value. It writes to no shared memory.
    #[inline]
    pub fn holds(&self, value: &Arc<T>) -> bool {
        address(self.word.load(Ordering::Acquire)) == address_of(value)
    }

    /// Returns the value.
    ///
    /// # Panics
    /// If 65,535 other threads are within this call, or 2,047 on AArch64.
    pub fn load(&self) -> Option<Arc<T>> {
        let pin = |word| {
            (address(word) != 0).then(|| word.checked_add(PIN).expect("few threads load at once"))
        };
        let word = (self
            .word
            .try_update(Ordering::AcqRel, Ordering::Acquire, pin))
        .ok()?;
        // SAFETY: the cell still has its reference, or the pin has become one.
        unsafe { Arc::increment_strong_count(pointer::<T>(word)) };
        // The value may have been replaced and stored again, so this can remove the pin of another loader.
        // That one then finds none, and gives up the reference that was made for ours.
        let unpin = |now: usize| {
            now.checked_sub(PIN)
                .filter(|_| address(now) == address(word))
        };
        if (self
            .word
            .try_update(Ordering::AcqRel, Ordering::Acquire, unpin))
        .is_err()
        {
            // SAFETY: a pin has become a reference, which nobody else gives up.
            unsafe { Arc::decrement_strong_count(pointer::<T>(word)) };
        }
        // SAFETY: this is the reference that was added above.
        unsafe { from_word(word) }
    }

    /// Replaces the value.
    pub fn store(&self, value: Option<Arc<T>>) {
        drop(self.swap(value));
    }

    /// Replaces the value, and returns the previous one.
    pub fn swap(&self, value: Option<Arc<T>>) -> Option<Arc<T>> {
        self.replace(value, |_| true).flatten()
    }

    /// Replaces the value if it is `current`. Returns whether it did.
    pub fn compare_and_store(&self, current: Option<&Arc<T>>, new: Option<Arc<T>>) -> bool {
        let expected = current.map_or(0, address_of);
        self.replace(new, |address| address == expected).is_some()
    }

    /// Returns the previous value, or `None` if its address is not the expected one.
    fn replace(
        &self,
        new: Option<Arc<T>>,
        is_expected: impl Fn(usize) -> bool,
    ) -> Option<Option<Arc<T>>> {
        let new = into_word(new);
        loop {
            let word = self.word.load(Ordering::Acquire);
            if !is_expected(address(word)) {
                // SAFETY: `new` was never stored, so its reference is still ours.
                drop(unsafe { from_word::<T>(new) });
                return None;
            }
            // The references for the pins have to exist before the exchange, because a loader gives its
            // reference up as soon as it sees the new value.
            let Some(pinned) = self.references_for_pins(word) else {
                continue;
            };
            let is_covered = |now| address(now) == address(word) && now / PIN <= pinned.count;
            let exchange = |now| is_covered(now).then_some(new);
            if let Ok(word) = (self.word).try_update(Ordering::AcqRel, Ordering::Relaxed, exchange)
            {
                pinned.hand_over(word / PIN);
                // SAFETY: the exchange has passed the cell's reference to this thread.
                return Some(unsafe { from_word(word) });
            }
        }
    }

    /// Returns references for twice the pins of `word`, so that loaders which come and go meanwhile cannot
    /// keep an exchange from succeeding. Returns `None` if the value has changed.
    fn references_for_pins(&self, word: usize) -> Option<References<T>> {
        let (count, mut value) = (word / PIN * 2, None);
        if count > 0 {
            let loaded = self.load().filter(|it| address_of(it) == address(word))?;
            (0..count).for_each(|_| std::mem::forget(Arc::clone(&loaded)));
            value = Some(loaded);
        }
        Some(References { value, count })
    }
}

/// A value, and `count` more references to it. Unlike a list of clones, they take no allocation.
struct References<T> {
    value: Option<Arc<T>>,
    count: usize,
}

impl<T> References<T> {
    /// Leaves one reference for each of these pins to its loader, and drops the others.
    fn hand_over(mut self, pins: usize) {
        self.count -= pins;
    }
}

impl<T> Drop for References<T> {
    fn drop(&mut self) {
        if let Some(value) = &self.value {
            // SAFETY: these references were leaked when `self` was created, and `value` is one more.
            (0..self.count)
                .for_each(|_| unsafe { Arc::decrement_strong_count(Arc::as_ptr(value)) });
        }
    }
}

impl<T> Default for AtomicArc<T> {
    fn default() -> AtomicArc<T> {
        AtomicArc::new(None)
    }
}

impl<T> Drop for AtomicArc<T> {
    fn drop(&mut self) {
        // SAFETY: the cell owns a reference, and no load is under way.
        drop(unsafe { from_word::<T>(self.word.load(Ordering::Acquire)) });
    }
}

impl<T> fmt::Debug for AtomicArc<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_none() { "None" } else { "Some(..)" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tagged_pointer_leaves_eleven_bits_for_pins() {
        for pointer in [0, 8, 0x0b00_ffff_8f21_0a38, 0xff00_ffff_ffff_fff8] {
            let packed = pack(pointer, true);
            assert!(packed < 1 << 53 && unpack(packed, true) == pointer);
        }
    }
}
