//! The items of the lower crates that the handles use.

pub(crate) use pelton_shard::broker::flow::{
    Account, AckSender, Counted, Granter, JobTimer, Received, Removals, RunningJob, SLOW_NS,
};
pub(crate) use pelton_shard::broker::keys::{key_hash, murmur3_32, narrow_hash, stored_hash};
pub(crate) use pelton_shard::broker::storage::{
    AtCursor, Encoding, EntryBuf, EntryMeta, IdHash, Options as LogOptions, PoolReader,
    SHARED_BODY_BYTES_MAX, SharedTail, Spooler, payload_offset,
};
pub(crate) use pelton_shard::broker::{
    AckSet, Address, AtomicWrite, AttemptLimit, COMPACTION_SUBSCRIPTION, ConsumerId, ConsumerOp,
    Delay, Delays, DeliveryId, DeliveryOp, ERROR_BYTES_MAX, IdWindow, Interruption, JobEnd,
    JobOrigin, KeepNewest, KeyLimits, KeyShared, MESSAGES_PER_ENTRY_MAX, NamedOp, NewPool,
    Numbered, Offer, OfferPart, Offered, OnDelay, OnGap, OpenProducer, OpenedProducer, OutputId,
    Overlap, ProducerId, Refusal, Reply, Request, RequestError, Run, SeekKind, ShardOp, SlowJob,
    StopOn, SubmittedWrite, Subscribe, SubscriptionOp, TakeOutcome, TopicId, TopicOp,
    UnseenFailures, WriteOutcome, WriteSend, WriterState, earlier, needs_sync_before_ack,
    producer_number,
};
pub(crate) use pelton_shard::port::{
    AckCoalescer, Attachment, Awaited, BODY_KEPT_MAX, Body, CallError, CallReply, Called,
    CloseReason, ConsumerHandle, ConsumerSignal, Control, Data, Exemption, Forwarding, Handle,
    Handler, HandlerDelivery as ShardDelivery, HeldOwner, JobWatch, LeasedPool, MoveTopic, NoReply,
    Outline, PoolPort, Popped, Ports, Precedence, Precedences, ProducerHandle, ProducerSignal,
    ProducerState, PublishExtras, PushError, QuotaPass, RECEIPTS_PER_PAGE, ReceiptPage,
    ReceiptPages, ReceiptState, ReplyFrom, RequestOrder, Route, SendOrder, Settlement, ShardCall,
    ShardHandle, ShardStats, Source, UnattachedConsumer, UnattachedProducer, UserWaker, WakerSeat,
    WorkerSeat, WorkerSet, block_on, on_shard_thread, reply,
};
pub(crate) use pelton_shard::rings::{
    Announced, AtomicArc, Lender, Loan, OnceBox, Passage, Place, Queue, Replied, ReplyState,
    WaitEntry, WaitHost, WaitList, Watermark,
};
pub(crate) use pelton_shard::{
    Flag, Owners, PerThread, WallClock, delete_topics, nanos, partition,
};
