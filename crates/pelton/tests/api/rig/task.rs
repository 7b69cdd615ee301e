//! A future that is polled only when it has been woken, so that a lost wake-up shows.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use crate::common::Wakes;

pub(super) struct Task<T> {
    future: Pin<Box<dyn Future<Output = T>>>,
    wakes: Arc<Wakes>,
}

impl<T> Task<T> {
    pub(super) fn new(future: impl Future<Output = T> + 'static) -> Task<T> {
        let wakes = Arc::new(Wakes::default());
        wakes.wake_by_ref();
        Task {
            future: Box::pin(future),
            wakes,
        }
    }

    pub(super) fn is_woken(&self) -> bool {
        self.wakes.has_any()
    }

    /// Returns the count of its wake-ups since its last poll.
    pub(super) fn wakes(&self) -> Arc<Wakes> {
        Arc::clone(&self.wakes)
    }

    /// Polls it while it is woken, at most `most` times. It must not be polled after it has ended.
    pub(super) fn poll(&mut self, most: usize) -> Option<T> {
        let waker = Waker::from(Arc::clone(&self.wakes));
        let mut woken = (0..most).take_while(|_| self.wakes.take() > 0);
        woken.find_map(
            |_| match self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(value) => Some(value),
                Poll::Pending => None,
            },
        )
    }
}
