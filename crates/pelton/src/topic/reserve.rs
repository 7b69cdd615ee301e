//! Sets memory aside for a topic's fast path.

use std::io;

use crate::context::TopicContext;
use pelton_shard::MappedWords;
use pelton_shard::broker::storage::ReserveBlocks;

use super::Topic;
use crate::error::{Action, Error, ErrorKind};
use crate::pending::Pending;
use crate::port::ShardCall;

impl Topic {
    /// Sets at least `bytes` of memory aside for this topic, so that its messages keep passing from
    /// senders to receivers while the shard is busy or has no CPU. Blocks until the memory is ready.
    ///
    /// The memory is touched in advance, and counts in [`memory_limit`](crate::Builder::memory_limit).
    /// 16 MiB take about 80,000 messages of 128 bytes. A message occupies the reserve for as long as the
    /// topic keeps it, and beyond the reserve the topic uses the shard's memory like any other.
    ///
    /// The size is rounded up to a multiple of 512 KiB. A reserve never shrinks, and keeps the topic on its
    /// shard. It ends when the topic is deleted or the engine closes, so ask for it at each start. Each
    /// partition gets a reserve of this size.
    ///
    /// The 2 MiB that mapped topics can reserve take about 12,000 such messages in a
    /// [prepared](crate::Builder::prepare) engine.
    ///
    /// While a backlog grows into new memory, senders take a page fault for every 4 KiB, but none
    /// within the reserve of a memory topic. After a `fork`, the first write to each page faults
    /// again, even with [`lock_memory`](crate::Builder::lock_memory). So start other programs with
    /// `posix_spawn` or `vfork`.
    ///
    /// Choose a size that covers the backlog and any retention as well as the longest stall of the
    /// shard. From 256 producers, at least 50,000 messages of 128 bytes pass in 16 MiB. Without a
    /// reserve, about 45 pass on a quiet topic.
    ///
    /// # Errors
    /// Fails unless this is a memory topic, or a `Written` one with a
    /// [mapped tail](crate::Builder::mapped_tail). The memory topics of a shard can reserve half of
    /// [`memory_backlog_bytes`](crate::Builder::memory_backlog_bytes) together, and the mapped ones 2 MiB
    /// of the tail file, or a quarter of [`segment_bytes`](crate::Builder::segment_bytes) if that is less.
    ///
    /// A shard that starts on a full disk runs without its tail file. So log the error for a mapped topic
    /// and go on, or the program cannot start and free the disk.
    ///
    /// # Examples
    /// ```
    /// let engine = pelton::Engine::in_memory().open()?;
    /// let ticks = engine.topic("ticks").open()?;
    /// ticks.reserve(16 << 20)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn reserve(&self, bytes: u64) -> Result<(), Error> {
        self.call(Action::Reserve, || self.begin_reserve(bytes))
    }

    /// The non-blocking form of [`Topic::reserve`]. The thread that polls the result touches the memory,
    /// which takes some milliseconds. Dropping the result before that cancels the call.
    pub fn begin_reserve(&self, bytes: u64) -> Pending<Result<(), Error>> {
        let all = self.all.clone();
        Pending::of_future(all.wait_policy(), async move {
            let mut index = 0;
            while let Some(partition) = all.get(index).await {
                reserve(&partition, bytes).await?;
                index += 1;
            }
            Ok(())
        })
    }
}

async fn reserve(topic: &TopicContext, bytes: u64) -> Result<(), Error> {
    let ask = |blocks| {
        let (call, name) = (
            ShardCall::reserve(topic.id, bytes, blocks),
            topic.name.clone(),
        );
        topic.request(call, |it| it.map_err(|it| Action::Reserve(name).failed(it)))
    };
    // The first request brings no blocks, so that a size beyond the limit is refused before
    // anything is allocated.
    let mut blocks = ReserveBlocks::default();
    while let missing @ 1.. = ask(blocks).await? {
        blocks = allocate(missing, topic.engine.log.lock_memory).map_err(|error| {
            let (topic, error) = (topic.name.clone(), error.to_string());
            Action::Reserve(topic).error(ErrorKind::Io, error)
        })?;
    }
    Ok(())
}

fn allocate(bytes: u64, is_locked: bool) -> io::Result<ReserveBlocks> {
    let mut words = MappedWords::anonymous(ReserveBlocks::words(bytes))?;
    if is_locked {
        words.lock()?;
    }
    Ok(ReserveBlocks::new(bytes, |count| {
        Box::new(words.take_front(count))
    }))
}
