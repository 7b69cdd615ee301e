//! Builds and commits one atomic write.

use std::fmt;
use std::sync::{Arc, OnceLock};

use super::in_flight::Slot;
use super::receipt::Origin;
use super::{AtomicWriter, Destination, WriteReceipt};
use crate::error::WriteError;
use crate::job_sends::Routes;
use crate::message::{AsMessage, frame};
use crate::port::{
    ConsumerId, Data, Exemption, Refusal, Settlement, SubmittedWrite, WriteSend, stored_hash,
};
use crate::shards::Shards;
use crate::{Delivery, Topic, eager};

/// The most sends and acks of one [`Write`].
pub const WRITE_OPERATIONS_MAX: usize = 1_000;

/// The most that the log needs for a send beyond its body, and for the ack of an entry.
const SEND_BYTES: usize = 120;
const ACK_BYTES: usize = 56;

/// Sends and acks that are stored together or not at all. Created by [`AtomicWriter::write`].
///
/// Nothing reaches the engine before [`Write::commit`]. Dropping the write sends nothing, and drops its
/// deliveries. A call that fails leaves the write as it was.
#[must_use = "a write does nothing until it is committed"]
pub struct Write<'a> {
    writer: &'a mut AtomicWriter,
    slot: Slot,
    bytes: usize,
}

impl Write<'_> {
    pub(super) fn new(writer: &mut AtomicWriter) -> Write<'_> {
        // If the previous `Write` was leaked with `mem::forget`, its deliveries are still in the
        // writer. They must not be acked as part of this one.
        writer.inputs.clear();
        Write {
            slot: writer.in_flight.start(),
            writer,
            bytes: 0,
        }
    }

    /// Adds a [`Message`](crate::Message), or a payload, as one entry of a destination.
    ///
    /// One message of a write can have an [id](crate::Message::id). If its topic remembers that, none of the
    /// write's messages is stored, and its inputs are still acknowledged. So a write without inputs
    /// can be repeated safely.
    ///
    /// # Errors
    /// Fails if the topic is no destination of the writer or has several [partitions](Topic#partitions), the write
    /// would exceed a limit, or the message is invalid or has a sequence number.
    pub fn send(&mut self, topic: &Topic, message: impl AsMessage) -> Result<(), WriteError> {
        let [topic] = topic.whole().known() else {
            let topic = topic.name().to_owned();
            return Err(WriteError::Partitioned { topic });
        };
        let message = message.as_message();
        let index = self
            .writer
            .destinations
            .iter()
            .position(|it| it.topic == topic.id);
        let index = index.filter(|_| topic.shards().is_same_engine(&self.writer.engine.shards));
        let index = index.ok_or_else(|| WriteError::NotADestination {
            topic: topic.name.clone(),
        })?;
        if message.sequence.is_some() {
            let why = "a message of a write cannot have a sequence, because dropping it would split the write; use an id";
            return Err(WriteError::Unsupported { why });
        }
        if message.id.is_some() && self.slot.write.sends.iter().any(|it| it.id.is_some()) {
            let why = "the write has an id already, which covers all of its messages";
            return Err(WriteError::Unsupported { why });
        }
        let bytes = self.check_room(message.framed_bytes() + SEND_BYTES)?;
        let (destination, clock) = (
            &mut self.writer.destinations[index],
            &self.writer.engine.clock,
        );
        destination.producer.check_message(&message)?;

        let write = self.slot.write_mut();
        let start = write.bodies.len();
        frame(&mut write.bodies, &message);
        write.sends.push(WriteSend {
            producer: destination.producer.id(),
            body: start..write.bodies.len(),
            key_hash: message.key.map_or(0, stored_hash),
            sequence: destination.sent,
            deliver_at_ms: message.deliver.unix_ms(clock),
            deadline_ms: message.deadline.unix_ms(clock),
            id: message.id_hash(),
            is_follow_up: false,
            position: OnceLock::new(),
        });
        destination.sent += 1;
        self.bytes = bytes;
        Ok(())
    }

    /// Adds the ack of an entry, with all of its messages. The write is stored only if the consumer
    /// still holds this delivery then, so no entry is acknowledged by two writes.
    ///
    /// # Errors
    /// Fails unless the delivery is from a durable Shared or KeyShared subscription of a source, or if
    /// the write would exceed a limit. The delivery is then [released](Delivery::release).
    pub fn ack(&mut self, delivery: Delivery) -> Result<(), WriteError> {
        match self.check_input(&delivery) {
            Ok(bytes) => self.bytes = bytes,
            Err(error) => {
                delivery.release();
                return Err(error);
            }
        }
        self.writer.inputs.push(delivery);
        Ok(())
    }

    /// Submits the write. Like an ack, this blocks briefly if the shard's queue is full.
    pub fn commit(mut self) -> WriteReceipt {
        let (receipt, submitted) = self.seal();
        let writer = &mut *self.writer;
        submit(&writer.engine.shards, writer.shard, submitted);
        Delivery::leave_to_write(&mut writer.inputs);
        receipt
    }

    /// Like [`Write::commit`], for a write whose last input is a job. It is submitted once the job's
    /// earlier `sends` have their outcome.
    ///
    /// It does not wait in the shard, where it would hold up the writer's other jobs. Those may be the ones
    /// that have to make room for the sends.
    pub(crate) fn commit_job(
        mut self,
        routes: &Routes,
        sends: Option<impl Future<Output = Result<(), Refusal>> + Send + 'static>,
    ) -> WriteReceipt {
        let (write, origin) = (self.slot.write_mut(), &self.writer.origin);
        for Destination {
            producer, route, ..
        } in &mut self.writer.destinations
        {
            let own = write.sends.iter_mut();
            let mut own = own.filter(|it| it.producer == producer.id()).peekable();
            if own.peek().is_some() {
                let route = route.insert(routes.to(origin.wait.engine_id(), producer.topic()));
                own.for_each(|it| it.is_follow_up = route.exemption() != Exemption::None);
            }
        }
        write.job = Some(Arc::<Origin>::clone(origin));
        let Some(sends) = sends else {
            return self.commit();
        };
        let (receipt, submitted) = self.seal();
        let (shards, shard) = (self.writer.engine.shards.clone(), self.writer.shard);
        Delivery::leave_to_write(&mut self.writer.inputs);
        eager::detach(async move {
            if let Err(why) = sends.await {
                submitted.failed_send.get_or_init(|| why);
            }
            submit(&shards, shard, submitted);
        });
        receipt
    }

    /// Completes the write, and counts it among the unfinished ones.
    fn seal(&mut self) -> (WriteReceipt, SubmittedWrite) {
        let (writer, write) = (&mut *self.writer, self.slot.write_mut());
        (write.inputs).extend(writer.inputs.iter().map(Delivery::as_input));
        for destination in &writer.destinations {
            let producer = destination.producer.id();
            if let Some(requests) = destination.order.as_ref().and_then(|it| it.unanswered())
                && write.sends.iter().any(|it| it.producer == producer)
            {
                write.earlier_requests.push((producer, requests));
            }
        }
        write.arrived_ns = writer.engine.clock.now_ns();
        writer.in_flight.push(self.slot.clone());
        let receipt = WriteReceipt {
            slot: self.slot.clone(),
            origin: Arc::clone(&writer.origin),
        };
        (
            receipt,
            SubmittedWrite::new(&self.slot.write, &writer.state),
        )
    }

    /// Returns the size of the write with this delivery.
    pub(crate) fn check_input(&self, delivery: &Delivery) -> Result<usize, WriteError> {
        let why = match delivery.source() {
            Some((shards, topic))
                if shards.is_same_engine(&self.writer.engine.shards)
                    && self.writer.sources.contains(&topic) =>
            {
                return self.check_room(delivery.stored_entries() * ACK_BYTES);
            }
            Some(_) => {
                "the delivery's topic is no source of this writer; add it with AtomicWriterBuilder::source"
            }
            None => {
                "a write can only ack entries of a durable Shared or KeyShared subscription; use an exactly-once stage for other kinds"
            }
        };
        Err(WriteError::Unsupported { why })
    }

    /// Returns the size of the write with one more operation.
    fn check_room(&self, more: usize) -> Result<usize, WriteError> {
        if self.slot.write.sends.len() + self.writer.inputs.len() == WRITE_OPERATIONS_MAX {
            return Err(WriteError::TooManyOperations {
                max: WRITE_OPERATIONS_MAX,
            });
        }
        let (bytes, max) = (self.bytes + more, self.writer.bytes_max());
        match bytes <= max {
            true => Ok(bytes),
            false => Err(WriteError::TooLarge { bytes, max }),
        }
    }
}

fn submit(shards: &Shards, shard: u32, write: SubmittedWrite) {
    let data = Data::new(ConsumerId::NOBODY, Settlement::Write(write));
    shards.push(shards.at(shard), data);
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.writer.inputs.clear();
    }
}

impl fmt::Debug for Write<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Write")
            .field("sends", &self.slot.write.sends.len())
            .field("acks", &self.writer.inputs.len())
            .finish()
    }
}
