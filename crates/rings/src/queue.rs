//! An unbounded queue for any number of threads, none of which ever waits for another.
//!
//! The channels of crossbeam and of the standard library first claim a place for a value and then fill it,
//! and a receiver spins in between. If the sender is preempted there, a shard would stop with all its
//! topics. This queue links a complete node with one compare-exchange (Michael and Scott, 1996). That costs
//! an allocation for each value, so it serves only the paths that few messages take.

use std::fmt;

use crate::atomic_arc::AtomicArc;
use crate::sync::{Arc, AtomicBool, AtomicU64, Ordering, UnsafeCell, fence};

struct Node<T> {
    /// Belongs to the thread that makes this node the head.
    value: UnsafeCell<Option<T>>,
    /// The number of values that were pushed up to this one. It is final once the node is linked.
    number: AtomicU64,
    next: AtomicArc<Node<T>>,
}

// SAFETY: only one thread accesses the value after it was written, which `T: Send` allows.
unsafe impl<T: Send> Sync for Node<T> {}

impl<T> Node<T> {
    fn new(value: Option<T>) -> Arc<Node<T>> {
        Arc::new(Node {
            value: UnsafeCell::new(value),
            number: AtomicU64::new(0),
            next: AtomicArc::default(),
        })
    }

    fn number(&self) -> u64 {
        self.number.load(Ordering::Relaxed)
    }
}

impl<T> Drop for Node<T> {
    /// Unlinks the nodes in a loop, because recursion over a long list would overflow the stack.
    fn drop(&mut self) {
        let mut next = self.next.swap(None);
        while let Some(mut node) = next {
            next = Arc::get_mut(&mut node).and_then(|it| it.next.swap(None));
        }
    }
}

/// An unbounded queue in which no thread waits for another.
pub struct Queue<T> {
    /// The node before the oldest value.
    head: AtomicArc<Node<T>>,
    /// The newest node, or the one before it if a push has not finished.
    tail: AtomicArc<Node<T>>,
}

fn load<T>(end: &AtomicArc<Node<T>>) -> Arc<Node<T>> {
    end.load().expect("a queue always has a node")
}

impl<T> Queue<T> {
    /// Adds a value at the back.
    pub fn push(&self, value: T) {
        let node = Node::new(Some(value));
        loop {
            let last = self.last();
            node.number.store(last.number() + 1, Ordering::Relaxed);
            if last.next.compare_and_store(None, Some(Arc::clone(&node))) {
                self.tail.compare_and_store(Some(&last), Some(node));
                return;
            }
        }
    }

    /// Returns the newest node, after finishing any push that has linked it.
    fn last(&self) -> Arc<Node<T>> {
        loop {
            let tail = load(&self.tail);
            let Some(next) = tail.next.load() else {
                return tail;
            };
            self.tail.compare_and_store(Some(&tail), Some(next));
        }
    }

    /// Removes the oldest value.
    pub fn pop(&self) -> Option<T> {
        loop {
            let head = load(&self.head);
            let next = head.next.load()?;
            if (self.head).compare_and_store(Some(&head), Some(Arc::clone(&next))) {
                // SAFETY: a node becomes the head only once, and this thread has made it so.
                return next.value.with_mut(|value| unsafe { &mut *value }.take());
            }
        }
    }

    /// Returns whether a pop would find nothing.
    pub fn is_empty(&self) -> bool {
        load(&self.head).next.is_none()
    }

    /// Returns the number of values. A push counts only once its value can be popped.
    pub fn len(&self) -> usize {
        let popped = load(&self.head).number();
        self.last().number().saturating_sub(popped) as usize
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        let first = Node::new(None);
        Queue {
            head: AtomicArc::new(Some(Arc::clone(&first))),
            tail: AtomicArc::new(Some(first)),
        }
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("len", &self.len()).finish()
    }
}

/// Creates a [`Queue`] that closes when its receiver is dropped.
#[must_use]
pub fn unbounded<T>() -> (QueueSender<T>, QueueReceiver<T>) {
    let channel = Arc::new(Channel {
        queue: Queue::default(),
        is_closed: AtomicBool::new(false),
    });
    (QueueSender(Arc::clone(&channel)), QueueReceiver(channel))
}

struct Channel<T> {
    queue: Queue<T>,
    is_closed: AtomicBool,
}

impl<T> Channel<T> {
    /// A value often holds the sender of a reply, and someone waits until that is dropped.
    fn discard_if_closed(&self) {
        // Either a sender sees that the channel is closed, or the receiver sees its value.
        fence(Ordering::SeqCst);
        if self.is_closed.load(Ordering::Relaxed) {
            while self.queue.pop().is_some() {}
        }
    }
}

/// The sending end of [`unbounded`].
pub struct QueueSender<T>(Arc<Channel<T>>);

impl<T> QueueSender<T> {
    /// Adds a value. It is dropped if the receiver is dropped before it has popped it.
    ///
    /// # Errors
    /// Returns the value if the receiver is gone already.
    pub fn send(&self, value: T) -> Result<(), T> {
        if self.0.is_closed.load(Ordering::Relaxed) {
            return Err(value);
        }
        self.0.queue.push(value);
        self.0.discard_if_closed();
        Ok(())
    }

    /// See [`Queue::is_empty`].
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.queue.is_empty()
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> QueueSender<T> {
        QueueSender(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for QueueSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.queue.fmt(f)
    }
}

/// The receiving end of [`unbounded`].
pub struct QueueReceiver<T>(Arc<Channel<T>>);

impl<T> std::ops::Deref for QueueReceiver<T> {
    type Target = Queue<T>;

    fn deref(&self) -> &Queue<T> {
        &self.0.queue
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::Relaxed);
        self.0.discard_if_closed();
    }
}

impl<T> fmt::Debug for QueueReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.queue.fmt(f)
    }
}
