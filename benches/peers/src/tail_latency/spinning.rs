//! Receivers that never sleep, and the bare ring that shows the host's own jitter.

use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pelton::{Consumer, Verdict};
use pelton_overview::{Padded, Queue, Receivers, Record, Result, Sender, Task};

pub(super) const BYTES: usize = 128;

/// Reading the clock after every empty poll would add to the median.
const POLLS_PER_IDLE: u32 = 64;

pub(super) trait Poll: Send {
    /// Passes on some of the waiting messages, and returns whether there were any.
    fn poll(&mut self, read: impl FnMut(&[u8])) -> Result<bool>;
}

/// A sole receiver that polls in a loop.
pub(super) struct Spinning<P>(Padded<P>);

pub(super) fn spinning<S, P>(sender: S, receiver: P) -> Queue<S, Spinning<P>> {
    Queue::from_sender(sender, Spinning(Padded(receiver)))
}

impl<P: Poll> Receivers for Spinning<P> {
    fn count(&self) -> usize {
        1
    }

    fn tasks<'a>(&'a mut self, records: &'a mut [Padded<impl Record>]) -> Vec<Task<'a>> {
        let (Padded(receiver), Padded(record)) = (&mut self.0, &mut records[0]);
        vec![Box::new(move || {
            let (mut goes_on, mut misses) = (true, 0);
            while goes_on {
                if receiver.poll(|message| goes_on = record.record(message))? {
                    misses = 0;
                    continue;
                }
                if misses == 0 {
                    record.idle();
                }
                misses = (misses + 1) % POLLS_PER_IDLE;
                spin_loop();
            }
            Ok(())
        })]
    }
}

impl Poll for Consumer {
    #[inline(always)]
    fn poll(&mut self, mut read: impl FnMut(&[u8])) -> Result<bool> {
        let Some(message) = self.try_recv_message()? else {
            return Ok(false);
        };
        read(message.payload());
        message.ack();
        Ok(true)
    }
}

/// A consumer that takes up to 256 messages in a call, as Aeron's receiver does.
pub(super) struct Batches(pub(super) Consumer);

impl Poll for Batches {
    #[inline(always)]
    fn poll(&mut self, mut read: impl FnMut(&[u8])) -> Result<bool> {
        let count = self.0.try_for_each(256, |entry| {
            entry.messages().for_each(|it| read(it.payload));
            Verdict::Ack
        })?;
        Ok(count > 0)
    }
}

const SLOTS: u64 = 1 << 14;

struct Ring {
    slots: Vec<Padded<[AtomicU64; BYTES / 8]>>,
    sent: Padded<AtomicU64>,
    received: Padded<AtomicU64>,
}

pub(super) struct RingEnd {
    ring: Arc<Ring>,
    next: u64,
    /// How far this end can go before it must look at the other again.
    limit: u64,
}

pub(super) fn ring() -> Queue<RingEnd, Spinning<RingEnd>> {
    let ring = Arc::new(Ring {
        slots: (0..SLOTS).map(|_| Padded(Default::default())).collect(),
        sent: Padded(0.into()),
        received: Padded(0.into()),
    });
    let end = |ring| RingEnd {
        ring,
        next: 0,
        limit: 0,
    };
    spinning(end(Arc::clone(&ring)), end(ring))
}

impl Sender<BYTES> for RingEnd {
    #[inline(always)]
    fn send(&mut self, message: [u8; BYTES]) -> Result<()> {
        while self.next == self.limit {
            self.limit = self.ring.received.0.load(Ordering::Acquire) + SLOTS;
        }
        let Padded(slot) = &self.ring.slots[(self.next % SLOTS) as usize];
        for (word, bytes) in slot.iter().zip(message.as_chunks().0) {
            word.store(u64::from_le_bytes(*bytes), Ordering::Relaxed);
        }
        self.next += 1;
        self.ring.sent.0.store(self.next, Ordering::Release);
        Ok(())
    }
}

impl Poll for RingEnd {
    #[inline(always)]
    fn poll(&mut self, mut read: impl FnMut(&[u8])) -> Result<bool> {
        if self.next == self.limit {
            self.limit = self.ring.sent.0.load(Ordering::Acquire);
            if self.next == self.limit {
                return Ok(false);
            }
        }
        let Padded(slot) = &self.ring.slots[(self.next % SLOTS) as usize];
        read(
            slot.each_ref()
                .map(|it| it.load(Ordering::Relaxed).to_le_bytes())
                .as_flattened(),
        );
        self.next += 1;
        self.ring.received.0.store(self.next, Ordering::Release);
        Ok(true)
    }
}
