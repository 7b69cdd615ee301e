//! Logs likely mistakes, each with its remedy.

use pelton_broker::{SubscribeOption, Warned};
use pelton_metrics::Warning;
use pelton_sys::logging::{Level, Site};

/// One for each kind, so that a flood of one does not hide the others.
static SITES: [Site; Warning::ALL.len()] = {
    let mut sites = [const { Site::new(Level::WARN, "") }; Warning::ALL.len()];
    let mut index = 0;
    while index < sites.len() {
        sites[index] = Site::new(Level::WARN, Warning::ALL[index].name());
        index += 1;
    }
    sites
};

#[cold]
pub(crate) fn log(shard: u32, warned: &Warned) {
    let topic = &warned.topic;
    let subject = match &warned.subscription {
        Some(name) => format!("subscription {name:?} of topic {topic:?}"),
        None => format!("topic {topic:?}"),
    };
    let problem = match warned.kind {
        Warning::RedeliveryLoop => {
            "keeps redelivering an entry that is nacked or dropped; reject the entry, or subscribe \
             with a redelivery_backoff"
        }
        Warning::DelayIgnored => {
            "delivers delayed messages early because it is Exclusive or Failover; subscribe as \
             Shared, or with delayed_delivery"
        }
        Warning::NoSubscription => {
            "discards messages after their receipt because it has no subscription; call \
             create_subscription before sending, or set a retention"
        }
        Warning::SeekOutOfRange => {
            "skips messages from the position of its start or seek on, because they were acked and \
             removed; set a retention that covers them"
        }
        Warning::ReaderOvertaken => {
            "skips messages that were removed before it read them; set a retention that covers \
             its lag, or use a durable subscription"
        }
        Warning::NewestDropped => {
            "has lost its newest message, because those of all lossy subscriptions take more than a \
             quarter of the shard's backlog; raise memory_backlog_bytes"
        }
        Warning::WaitCycle => {
            "forwards in a cycle of full topics: their sends wait for room, while the stages or jobs \
             that would make it wait in those sends; at a quota, jobs should use Job::send_follow_up, \
             and otherwise one of the topics that explain names needs a higher limit"
        }
        Warning::OptionIgnored => warned.option.map_or("", SubscribeOption::warning),
        Warning::BacklogDiscarded => {
            "loses its backlog in this shutdown, because the topic is in memory; terminate the topic \
             and receive until its end first, or use a durable topic"
        }
        Warning::RejectDiscarded => {
            "discards rejected messages, because the topic has no dead_letter policy; set one, or ack \
             the messages that are not needed"
        }
        Warning::StaleAck => {
            "got a plain ack of a delivery that had timed out or was taken back, so no atomic write \
             stores the outputs of that entry; ack its entries only through writes"
        }
        Warning::ViewFull => {
            "refuses new keys, because the compacted views of its shard are full; delete keys, or raise \
             memory_backlog_bytes"
        }
        Warning::DelayBeyondTtl => {
            "accepts messages whose delay is longer than its TTL, so they expire before they are due; raise \
             messageTTL, or shorten the delay"
        }
        Warning::PartlyDuplicate => {
            "has dropped a batch with new messages, because it starts with a duplicate; continue after the \
             producer's last sequence id, or resend without batching"
        }
        Warning::OriginDropped => {
            "has stored a dead letter without the properties of its origin, because they do not fit; raise \
             memory_backlog_bytes, or send smaller messages"
        }
        Warning::AttemptsNotStored => {
            "cannot store attempts, so a restart can forget them and their delays; free disk space, or finish \
             the cluster's upgrade"
        }
        Warning::PartialAckIgnored => {
            "has ignored the ack of a part of a batch that it has not read since the start, and delivers the \
             whole batch again; ask for ack receipts to avoid that"
        }
        Warning::ChunksMissing => {
            "cannot reach the end of the terminated topic, because only incomplete chunked messages are left; \
             clear its backlog"
        }
        Warning::SubscriptionLost => {
            "is gone with its backlog, because meta.redb is older than the log; restore the whole directory \
             from one backup"
        }
        Warning::ExpiredBeforeDue => {
            "has lost delayed messages, because the topic's TTL ended before they were due; raise the TTL"
        }
        Warning::TrackingFull => {
            "gets no new messages, because the memory that tracks unacked ones is full; ack sooner, or \
             raise the memory limit"
        }
        Warning::CommitRefused => {
            "has a job whose atomic write was refused, so it is not done; the receipt of Job::commit \
             has the cause"
        }
        Warning::WorkersHung => {
            "runs no job, because all workers of its pool hang in jobs that have timed out or were \
             cancelled; let jobs check has_timed_out and is_cancelled, or raise spare_threads"
        }
        Warning::IdWindowsTooLarge => {
            "has an id window that, with those of the shard's other topics and partitions, exceeds the \
             memory for ids, so new ids can be refused; lower the counts with set_id_window, or raise \
             the memory limit"
        }
        Warning::IdMemoryFull => {
            "refuses messages with new ids, because the shard's memory for ids is full; shorten the \
             windows of its topics with set_id_window, or raise the memory limit"
        }
        Warning::DeadLettersUnread => {
            "has most of the unread dead letters that take over a quarter of the shard's backlog, \
             and sends to memory topics will wait once that is full; ack or return the letters, or give \
             the topic a backlog quota that evicts"
        }
        other => other.name(),
    };
    SITES[warned.kind as usize].log(Some(shard), format_args!("{subject} {problem}"));
}
