//! The buffer of a large entry, which the log keeps instead of a copy.

use std::fmt::{self, Debug};
use std::panic::RefUnwindSafe;
use std::sync::Arc;

/// Where the buffer of a [`SharedBody`] comes from, and returns to.
pub trait BodyPool: Debug + Send + Sync + RefUnwindSafe {
    /// Takes a buffer that nobody holds any more, and the `empty` body that has held it.
    fn take_back(&self, buffer: Vec<u8>, empty: SharedBody);
}

/// A body in its producer's buffer. The queue that offers it and the log that accepts it each hold a clone.
#[derive(Clone, Default)]
pub struct SharedBody(Arc<Buffer>);

#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    start: usize,
    pool: Option<Arc<dyn BodyPool>>,
}

impl SharedBody {
    /// Gives an empty body the `bytes` from `start` on.
    ///
    /// # Panics
    /// If it has a clone.
    #[must_use]
    pub fn fill(mut self, bytes: Vec<u8>, start: usize, pool: Arc<dyn BodyPool>) -> SharedBody {
        let pool = Some(pool);
        *Arc::get_mut(&mut self.0).expect("it is empty") = Buffer { bytes, start, pool };
        self
    }

    /// Returns the body.
    #[must_use]
    #[inline(always)]
    pub fn bytes(&self) -> &[u8] {
        &self.0.bytes[self.0.start..]
    }

    /// Returns the size of the buffer.
    #[inline]
    pub(crate) fn capacity(&self) -> usize {
        self.0.bytes.capacity()
    }

    /// Returns the buffer to its pool if this is the last clone. Dropping that would free it instead.
    pub fn release(mut self) {
        if let Some(last) = Arc::get_mut(&mut self.0)
            && let Buffer {
                bytes,
                pool: Some(pool),
                ..
            } = std::mem::take(last)
        {
            pool.take_back(bytes, self);
        }
    }
}

impl Debug for SharedBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedBody({})", self.bytes().len())
    }
}
