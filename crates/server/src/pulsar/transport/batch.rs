//! Consumers' frames that are handed to the socket together.

use std::sync::Arc;

use pelton_shard::broker::storage::EntryBuf;

use crate::registry::ConsumerKey;

/// The most that a reply waits behind, unless a single entry is larger. With TLS framing it stays
/// below 64 KiB, and it fits one segment of the kernel.
pub(super) const BATCH_BYTES_MAX: usize = 60 * 1024;

/// An entry's body in the memory of the log.
pub(super) type Body = (Arc<EntryBuf>, u32);

/// Whole frames of at most [`BATCH_BYTES_MAX`], or a single larger one.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Everything except the bodies of `spans`.
    bytes: Vec<u8>,
    spans: Vec<Span>,
    len: usize,
}

/// Consecutive frames of one consumer: the batch's bytes up to `end`, then `body`.
#[derive(Debug)]
struct Span {
    consumer: ConsumerKey,
    end: usize,
    body: Option<Body>,
}

impl Batch {
    /// Returns a batch that can be filled without growing.
    pub(super) fn preallocated() -> Batch {
        Batch {
            bytes: Vec::with_capacity(BATCH_BYTES_MAX),
            ..Batch::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    pub(super) fn contains(&self, consumer: ConsumerKey) -> bool {
        self.spans.iter().any(|span| span.consumer == consumer)
    }

    /// Adds a frame that consists of `head`, `content` and `body`.
    #[inline]
    pub(super) fn push(
        &mut self,
        consumer: ConsumerKey,
        head: &[u8],
        content: &[u8],
        body: Option<Body>,
    ) {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(content);
        self.len += head.len() + content.len() + body.as_ref().map_or(0, |it| bytes_of(it).len());
        let end = self.bytes.len();
        match self.spans.last_mut() {
            Some(last) if last.consumer == consumer && last.body.is_none() => {
                (last.end, last.body) = (end, body)
            }
            _ => self.spans.push(Span {
                consumer,
                end,
                body,
            }),
        }
    }

    /// Removes a consumer's frames.
    pub(super) fn remove(&mut self, consumer: ConsumerKey) {
        let (old, mut start) = (std::mem::take(self), 0);
        for span in old.spans {
            if span.consumer != consumer {
                self.push(span.consumer, &old.bytes[start..span.end], &[], span.body);
            }
            start = span.end;
        }
    }

    /// Calls `visit` with the contents, in as few slices as possible. Some may be empty.
    #[inline]
    pub(super) fn for_each_slice<'a>(&'a self, mut visit: impl FnMut(&'a [u8])) {
        let mut start = 0;
        for span in &self.spans {
            if let Some(body) = &span.body {
                visit(&self.bytes[start..span.end]);
                visit(bytes_of(body));
                start = span.end;
            }
        }
        visit(&self.bytes[start..]);
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.len = 0;
    }
}

fn bytes_of((block, slot): &Body) -> &[u8] {
    block.body(*slot)
}
