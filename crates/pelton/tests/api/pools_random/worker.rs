//! A task that receives from a clone of the pool.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use pelton::{Delivery, Select, SharedConsumer};

use crate::common::Wakes;

/// A delivery, with the index of its pool.
type Received = (usize, Delivery);

pub(super) struct Worker {
    /// The pool of the jobs, and any that have a lower priority. They outlive a future that is dropped.
    pools: Rc<RefCell<Vec<SharedConsumer>>>,
    future: Option<Pin<Box<dyn Future<Output = Received>>>>,
    wakes: Arc<Wakes>,
    selects: bool,
}

impl Worker {
    pub(super) fn new(pools: &[SharedConsumer]) -> Worker {
        Worker {
            pools: Rc::new(pools.to_vec().into()),
            future: None,
            wakes: Arc::default(),
            selects: pools.len() > 1,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.future.is_some()
    }

    pub(super) fn selects(&self) -> bool {
        self.selects
    }

    /// Begins to wait for a job, unless it does so already.
    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "there is one future at a time"
    )]
    pub(super) fn wait(&mut self) {
        if self.future.is_none() {
            let pools = Rc::clone(&self.pools);
            self.future = Some(Box::pin(async move {
                match &mut pools.borrow_mut()[..] {
                    [only] => (0, only.recv_async().await.unwrap()),
                    all => Select::biased().recv_async(all).await.unwrap(),
                }
            }));
            Waker::from(Arc::clone(&self.wakes)).wake();
        }
    }

    pub(super) fn give_up(&mut self) {
        self.future = None;
    }

    pub(super) fn try_recv(&mut self) -> Option<Delivery> {
        self.give_up();
        self.pools.borrow_mut()[0].try_recv().unwrap()
    }

    /// Polls the future if it has been woken.
    pub(super) fn poll(&mut self) -> Option<Received> {
        while self.wakes.take() > 0 {
            let waker = Waker::from(Arc::clone(&self.wakes));
            let future = self.future.as_mut()?.as_mut();
            if let Poll::Ready(received) = future.poll(&mut Context::from_waker(&waker)) {
                self.future = None;
                return Some(received);
            }
        }
        None
    }
}
