//! Catches panics of user code that runs on a shard's thread: handlers, destructors and wakers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Waker;

use pelton_rings::WakerSlot;

/// Calls `run`, and returns `None` if it panics. Its state may then be inconsistent.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> T) -> Option<T> {
    let payload = match catch_unwind(AssertUnwindSafe(run)) {
        Ok(value) => return Some(value),
        Err(payload) => payload,
    };
    // Dropping the payload can panic too, so a second payload is leaked.
    if let Err(payload) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        std::mem::forget(payload);
    }
    None
}

/// A [`WakerSlot`] that catches panics when woken or dropped.
#[derive(Debug, Default)]
pub struct UserWaker(WakerSlot);

impl UserWaker {
    /// See [`WakerSlot::register`].
    pub fn register(&self, waker: &Waker) {
        self.0.register(waker);
    }

    /// See [`WakerSlot::wake`].
    pub fn wake(&self) {
        self.0.take_each(|waker| _ = catch_panic(|| waker.wake()));
    }

    /// Drops the registered waker.
    pub fn clear(&self) {
        self.0.take_each(|waker| _ = catch_panic(|| drop(waker)));
    }
}

impl Drop for UserWaker {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Poll, Wake};

    use super::*;
    use crate::port::{ConsumerSignal, ProducerSignal, ReceiptPage, reply};

    struct Panics;

    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("this panic is part of the test");
        }
    }

    struct PanicsWhenDropped;

    impl Wake for PanicsWhenDropped {
        fn wake(self: Arc<Self>) {}
    }

    impl Drop for PanicsWhenDropped {
        fn drop(&mut self) {
            panic!("this panic is part of the test");
        }
    }

    #[test]
    fn panics_are_caught_even_when_dropping_the_payload() {
        assert_eq!(catch_panic(|| 7), Some(7));
        assert_eq!(
            catch_panic(|| panic!("this panic is part of the test")),
            None::<()>
        );
        let run = || std::panic::panic_any(PanicsWhenDropped);
        assert_eq!(catch_panic(run), None::<()>);
    }

    #[test]
    fn waker_panics_do_not_propagate() {
        for waker in [
            Waker::from(Arc::new(Panics)),
            Waker::from(Arc::new(PanicsWhenDropped)),
        ] {
            let (producer, consumer) = (Arc::new(ProducerSignal::new()), ConsumerSignal::new());
            for wake in [true, false] {
                producer.wait_for_space(&waker);
                consumer.wait_for_delivery(&waker);
                let page = ReceiptPage::new(Arc::clone(&producer));
                let _pending = page.poll(3, &waker);
                let (to, from) = reply::<u8>();
                assert_eq!(from.poll(&waker), Poll::Pending);
                if wake {
                    producer.space_freed();
                    consumer.delivered();
                    page.wake(0, 5);
                    to.send(7);
                    assert_eq!(from.try_take(), Ok(Some(7)));
                }
            }
            // Dropping the last reference would panic in the test itself.
            std::mem::forget(waker);
        }
    }
}
