//! Producers and consumers: what a client must remember to attach them again.

use std::collections::VecDeque;
use std::mem;

use pelton_wire::commands::{self, Command, InitialPosition, SubType};
use pelton_wire::{MessageId, MessageMetadata, encode_before, encode_entry_before};

use crate::error::ClientError;
use crate::pool::{LinkId, Pool};

/// Identifies a producer of a [`Client`](crate::Client). They are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerId(pub usize);

/// Identifies a consumer of a [`Client`](crate::Client). They are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerId(pub usize);

/// The topic, name and options of a subscription.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The full name of an unpartitioned topic, or of one partition.
    pub topic: String,
    /// The subscription's name.
    pub name: String,
    /// The subscription type.
    pub kind: SubType,
    /// Whether the subscription outlives its consumers.
    pub is_durable: bool,
    /// Where a new subscription starts.
    pub start: InitialPosition,
    /// The consumer's name, which decides the active one of a Failover subscription.
    pub consumer: String,
}

/// An entry that awaits its receipt.
#[derive(Debug)]
struct Unconfirmed {
    sequence_id: u64,
    frame_bytes: usize,
    tag: u64,
}

#[derive(Debug)]
pub(crate) struct Producer {
    id: u64,
    topic: String,
    lane: usize,
    pub(crate) link: Option<LinkId>,
    /// Assigned by the server, and kept so that it can deduplicate resends.
    name: Option<String>,
    attachments: u64,
    next_sequence_id: u64,
    /// Oldest first.
    unconfirmed: VecDeque<Unconfirmed>,
    /// Their SEND frames, which are sent again after a reattach.
    frames: VecDeque<u8>,
    /// When it first had to resend, unless a receipt has come since.
    pub(crate) resending_since_ns: Option<u64>,
}

impl Producer {
    pub(crate) fn new(id: ProducerId, topic: &str, lane: usize) -> Producer {
        Producer {
            id: id.0 as u64,
            topic: topic.to_owned(),
            lane,
            link: None,
            name: None,
            attachments: 0,
            next_sequence_id: 0,
            unconfirmed: VecDeque::new(),
            frames: VecDeque::new(),
            resending_since_ns: None,
        }
    }

    pub(crate) fn attach(&mut self, pool: &mut Pool) -> Result<(), ClientError> {
        let link = pool.owner_link(&self.topic, self.lane)?;
        let open = |request_id| commands::Producer {
            topic: &self.topic,
            producer_id: self.id,
            request_id,
            producer_name: self.name.as_deref(),
            user_provided_producer_name: Some(false),
            epoch: Some(self.attachments),
            ..commands::Producer::default()
        };
        let name = pool.request(link, open, |reply| match reply {
            Command::ProducerSuccess(opened) => Some(opened.producer_name.to_owned()),
            _ => None,
        });
        self.attachments += 1;
        (self.name, self.link) = (Some(name?), Some(link));
        if let Some(output) = pool.output(link) {
            output.extend(&self.frames);
        }
        Ok(())
    }

    /// Appends a SEND frame to `output`, and keeps a copy until its receipt. `head` is scratch
    /// space. Returns the frame's size instead if that exceeds `bytes_max`.
    pub(crate) fn encode(
        &mut self,
        (metadata, payload, tag): (MessageMetadata<'_>, &[u8], u64),
        bytes_max: usize,
        head: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> Result<(), usize> {
        let sequence_id = self.next_sequence_id;
        let metadata = MessageMetadata {
            producer_name: self.name.as_deref().unwrap_or_default(),
            sequence_id,
            ..metadata
        };
        head.clear();
        encode_entry_before(&metadata, payload, head);
        let send = commands::Send {
            producer_id: self.id,
            sequence_id,
            num_messages: metadata.num_messages_in_batch,
            ..commands::Send::default()
        };
        let start = output.len();
        encode_before(send, head.len() + payload.len(), output);
        let frame_bytes = output.len() - start + head.len() + payload.len();
        if frame_bytes > bytes_max {
            output.truncate(start);
            return Err(frame_bytes);
        }
        output.extend_from_slice(head);
        output.extend_from_slice(payload);
        self.frames.extend(&output[start..]);
        self.next_sequence_id += u64::from(metadata.message_count());
        self.unconfirmed.push_back(Unconfirmed {
            sequence_id,
            frame_bytes,
            tag,
        });
        Ok(())
    }

    /// Returns the tag of the oldest entry, if the receipt is for it.
    pub(crate) fn confirm(&mut self, sequence_id: u64) -> Option<u64> {
        let entry = self
            .unconfirmed
            .pop_front_if(|it| it.sequence_id == sequence_id)?;
        self.frames.drain(..entry.frame_bytes);
        self.resending_since_ns = None;
        Some(entry.tag)
    }

    /// Returns the entries and the bytes that await a receipt.
    pub(crate) fn unconfirmed(&self) -> (usize, usize) {
        (self.unconfirmed.len(), self.frames.len())
    }
}

#[derive(Debug)]
pub(crate) struct Consumer {
    id: u64,
    subscription: Subscription,
    lane: usize,
    pub(crate) link: Option<LinkId>,
    /// The last entry of a subscription that is not durable. The server forgets it on a detach.
    last: Option<(u64, u64)>,
}

impl Consumer {
    pub(crate) fn new(id: ConsumerId, subscription: Subscription, lane: usize) -> Consumer {
        Consumer {
            id: id.0 as u64,
            subscription,
            lane,
            link: None,
            last: None,
        }
    }

    /// Returns false for an entry that is repeated only because a start position is inclusive.
    pub(crate) fn accept(&mut self, id: &MessageId<'_>) -> bool {
        let position = Some((id.ledger_id, id.entry_id));
        !self.keeps_position() || mem::replace(&mut self.last, position) != position
    }

    fn keeps_position(&self) -> bool {
        !self.subscription.is_durable && self.subscription.topic.starts_with("persistent:")
    }

    /// Returns the subscription's last acked entry, if the server tells, and the topic's last entry.
    /// The ids are signed, because -1 stands for a position before the first.
    pub(crate) fn positions(
        &self,
        pool: &mut Pool,
        link: LinkId,
    ) -> Result<(Option<[i64; 2]>, [i64; 2]), ClientError> {
        let consumer_id = self.id;
        let ask = |request_id| commands::GetLastMessageId {
            consumer_id,
            request_id,
        };
        let signed = |id: MessageId<'_>| [id.ledger_id, id.entry_id].map(u64::cast_signed);
        pool.request(link, ask, |reply| match *reply {
            Command::GetLastMessageIdResponse(it) => Some((
                it.consumer_mark_delete_position.map(signed),
                signed(it.last_message_id),
            )),
            _ => None,
        })
    }

    pub(crate) fn attach(&mut self, pool: &mut Pool) -> Result<(), ClientError> {
        let subscription = &self.subscription;
        let link = pool.owner_link(&subscription.topic, self.lane)?;
        let subscribe = |request_id| commands::Subscribe {
            topic: &subscription.topic,
            subscription: &subscription.name,
            sub_type: subscription.kind,
            consumer_id: self.id,
            request_id,
            consumer_name: Some(&subscription.consumer),
            durable: Some(subscription.is_durable),
            start_message_id: self
                .last
                .map(|(ledger, entry)| MessageId::new(ledger, entry)),
            initial_position: Some(subscription.start),
            ..commands::Subscribe::default()
        };
        pool.request(link, subscribe, |_| Some(()))?;
        // Starting at the latest entry again would skip what is sent while it is detached.
        if self.keeps_position()
            && self.last.is_none()
            && subscription.start == InitialPosition::Latest
        {
            let (acked, last) = self.positions(pool, link)?;
            self.last = Some(acked.unwrap_or(last).map(i64::cast_unsigned).into());
        }
        self.link = Some(link);
        Ok(())
    }
}
