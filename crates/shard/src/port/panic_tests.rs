//! A waker that panics does not take the shard with it.

use std::sync::Arc;
use std::task::{Poll, Wake, Waker};

use crate::port::{ConsumerSignal, ProducerSignal, ReceiptPage, catch_panic, reply};

struct Panics;

impl Wake for Panics {
    fn wake(self: Arc<Self>) {
        panic!("this panic is part of the test");
    }
}

struct PanicsWhenDropped;

#[expect(clippy::manual_noop_waker, reason = "dropping this waker panics")]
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
