//! A shard's measurements of itself.

pub(crate) mod cycles;
mod off_cpu;
pub(crate) mod recorder;
mod stalls;
mod turn_stats;

use pelton_balance::Round;
use pelton_broker::storage::LogStats;
use pelton_broker::{Broker, BrokerStats, Outcome, Receipts, Refusal, TopicLoad};
use pelton_metrics::{Counter, Counters, Recorder, ShardMetrics, StageRecorder, StageTimes};

use crate::observe::recorder::FlightRecorder;
use crate::observe::stalls::StallDetector;
use crate::observe::turn_stats::TurnStats;
use crate::placement::load::LoadWindow;
use crate::port::{MoveRecord, ShardStats};
use crate::stats::{LaneLevels, LongTurn, ShardLoad, TurnWork};

/// Metrics, turn timing, stall detection, the load window and operator notes of one shard.
#[derive(Debug)]
pub(crate) struct Observer {
    metrics: Box<ShardMetrics>,
    data_waits: Recorder,
    stages: StageRecorder,
    turns: TurnStats,
    recorder: Option<Box<FlightRecorder>>,
    stalls: StallDetector,
    load: LoadWindow,
    /// The log's totals at the last collection.
    log_totals: LogStats,
    entries_total: u64,
    notes: Vec<String>,
}

impl Observer {
    pub(crate) fn new(
        now_ns: u64,
        notes: Vec<String>,
        recorder: Option<FlightRecorder>,
    ) -> Observer {
        Observer {
            metrics: Box::new(ShardMetrics::new()),
            data_waits: Recorder::default(),
            stages: StageRecorder::default(),
            turns: TurnStats::new(),
            recorder: recorder.map(Box::new),
            stalls: StallDetector::default(),
            load: LoadWindow::new(now_ns),
            log_totals: LogStats::default(),
            entries_total: 0,
            notes,
        }
    }

    pub(crate) fn metrics(&mut self) -> &mut ShardMetrics {
        &mut self.metrics
    }

    pub(crate) fn counters(&mut self) -> &mut Counters {
        &mut self.metrics.counters
    }

    /// Returns the flight recorder, if it is on.
    #[inline(always)]
    pub(crate) fn recorder(&mut self) -> Option<&mut FlightRecorder> {
        self.recorder.as_deref_mut()
    }

    /// Returns the number of entries accepted since startup.
    pub(crate) fn entries_total(&self) -> u64 {
        self.entries_total
    }

    pub(crate) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    pub(crate) fn note_once(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    #[inline]
    pub(crate) fn record_turn(&mut self, started_ns: u64, credit: u32, work: TurnWork) {
        self.turns
            .record(started_ns, credit, work, &mut self.metrics);
    }

    #[inline(always)]
    pub(crate) fn close_turn(&mut self, now_ns: u64) {
        if let Some((started_ns, work)) = self.turns.close(now_ns, &mut self.metrics)
            && let Some(recorder) = &mut self.recorder
        {
            recorder.record_turn(started_ns, now_ns, work);
        }
    }

    pub(crate) fn record_park(&mut self, started_ns: u64, now_ns: u64) {
        // A driven shard parks without an idle period, which would have closed the turn.
        self.close_turn(started_ns);
        if let Some(recorder) = &mut self.recorder {
            recorder.record_park(started_ns, now_ns);
        }
    }

    pub(crate) fn long_turn_ending_at(&self, now_ns: u64) -> Option<LongTurn> {
        self.turns.long_turn_ending_at(now_ns)
    }

    #[inline]
    pub(crate) fn begin_idle(&mut self, now_ns: u64) {
        self.load.idle(now_ns, self.turns.busy_ns());
        if let Some(recorder) = &mut self.recorder {
            recorder.begin_idle(now_ns);
        }
    }

    #[inline]
    pub(crate) fn end_idle(&mut self, now_ns: u64) {
        if let Some(recorder) = &mut self.recorder {
            recorder.record_spin(now_ns);
        }
    }

    /// Returns true if a busy shard should sample its lanes again.
    #[inline]
    pub(crate) fn is_sample_due(&self, now_ns: u64) -> bool {
        self.stalls.is_due(now_ns)
    }

    /// Returns `true` if it is time to pass over the `stalled` slots.
    #[must_use]
    pub(crate) fn sample_stall(&mut self, now_ns: u64, stalled: [Option<usize>; 2]) -> bool {
        (self.stalls).sample(now_ns, stalled, &mut self.metrics.counters)
    }

    pub(crate) fn sample_load(&mut self, now_ns: u64, data_depth: usize) {
        self.load.fill(now_ns, self.turns.busy_ns(), data_depth);
    }

    pub(crate) fn take_load(
        &mut self,
        shard: u32,
        round: Round,
        topics: Vec<TopicLoad>,
    ) -> ShardLoad {
        self.load.close(shard, round, topics)
    }

    pub(crate) fn reset_load(&mut self) {
        self.load.restart();
    }

    /// Counts the publishes of one turn, the first of which waited for `waited_ns`.
    #[inline]
    pub(crate) fn record_publishes(
        &mut self,
        entries: u64,
        messages: u64,
        bytes: u64,
        waited_ns: u64,
    ) {
        self.entries_total += entries;
        self.data_waits.record(waited_ns);
        let counters = self.counters();
        counters.add(Counter::EntriesIn, entries);
        counters.add(Counter::MessagesIn, messages);
        counters.add(Counter::BytesIn, bytes);
    }

    #[inline(always)]
    pub(crate) fn record_delivery(&mut self, entries: u32, messages: u32, from_memory: bool) {
        let counters = self.counters();
        counters.add(Counter::EntriesOut, entries.into());
        counters.add(Counter::MessagesOut, messages.into());
        if from_memory {
            counters.add(Counter::EntriesFromMemory, entries.into());
        }
    }

    #[inline(always)]
    pub(crate) fn record_receipts(&mut self, receipts: &Receipts) {
        let counter = match receipts.outcome {
            Outcome::Stored(_)
            | Outcome::Unstored
            | Outcome::Duplicate
            | Outcome::DuplicateOf(_) => Counter::ReceiptsSent,
            Outcome::Refused(Refusal::DiskFull | Refusal::NoSegment) => Counter::RefusedDiskFull,
            Outcome::Refused(Refusal::Poisoned) => Counter::RefusedPoisoned,
            Outcome::Refused(Refusal::Invalid) => Counter::RefusedTooLarge,
            Outcome::Refused(Refusal::Closed) => Counter::RefusedClosed,
            Outcome::Refused(Refusal::Terminated) => Counter::RefusedTerminated,
            Outcome::Refused(Refusal::Fenced) => Counter::RefusedFenced,
            Outcome::Refused(Refusal::DelayTooLong) => Counter::RefusedDelay,
            Outcome::Refused(
                Refusal::BacklogQuota | Refusal::Unclaimed | Refusal::UnreadLetters,
            ) => Counter::RefusedBacklog,
            Outcome::Refused(
                Refusal::Malformed
                | Refusal::PartlyDuplicate
                | Refusal::IdMemoryFull
                | Refusal::IdUnsupported
                | Refusal::ViewFull,
            )
            | Outcome::Unknown => {
                return;
            }
        };
        self.counters().add(counter, u64::from(receipts.count));
    }

    pub(crate) fn record_stages(&mut self, spent_ns: &StageTimes, samples: u32) {
        (self.stages).record(&mut self.metrics.stages, spent_ns, samples.into());
    }

    pub(crate) fn record_hot_topic(&mut self, topic: String) {
        self.counters().increment(Counter::HotTopics);
        *self.metrics.hot_topics.entry(topic).or_default() += 1;
    }

    /// Counts a completed migration away from this shard.
    pub(crate) fn record_move(&mut self, record: &MoveRecord) {
        self.metrics.move_pause.record(record.pause_ns);
        let counters = &mut self.metrics.counters;
        counters.increment(Counter::MovesDone);
        counters.add(Counter::MovePrepareNs, record.prepare_ns);
        counters.add(Counter::MoveReleaseNs, record.release_ns);
        counters.add(Counter::MoveTravelNs, record.travel_ns);
        counters.add(Counter::MoveResumeNs, record.resume_ns);
        counters.add(Counter::MoveSettleNs, record.settle_ns);
    }

    fn collect_log(&mut self, totals: LogStats) {
        type Get = fn(&LogStats) -> u64;
        const COUNTED: [(Counter, Get); 11] = [
            (Counter::Commits, |log| log.blocks_written),
            (Counter::EntriesSpooled, |log| log.entries_spooled),
            (Counter::SegmentsRecycled, |log| log.segments_recycled),
            (Counter::SegmentsMade, |log| log.segments_created),
            (Counter::ReadsOfOpenSegment, |log| log.reads_active_segment),
            (Counter::SegmentsAllocated, |log| log.segments_allocated),
            (Counter::SegmentsUnlinked, |log| log.segments_unlinked),
            (Counter::EntriesRead, |log| log.entries_read),
            (Counter::MessagesRead, |log| log.messages_read),
            (Counter::ReadsRepeated, |log| log.reads_repeated),
            (Counter::EntriesUnreadable, |log| log.entries_failed),
        ];
        for (counter, get) in COUNTED {
            let since = get(&totals) - get(&self.log_totals);
            self.metrics.counters.add(counter, since);
        }
        self.log_totals = totals;
    }

    /// Adds the counts of the broker and its log since the last call.
    pub(crate) fn collect_broker(&mut self, broker: &mut Broker) {
        broker.drain_metrics(&mut self.metrics);
        self.collect_log(broker.log().stats());
        let faults = broker.take_faults();
        let counters = self.counters();
        counters.add(Counter::PermitViolations, faults.permit_violations);
        counters.add(Counter::WatchdogRescues, faults.rescues);
        if let Some(name) = faults.last_rescued {
            let note = format!("subscription {name} was stalled and was woken by the watchdog");
            pelton_sys::log!(WARN, "watchdog_rescue", "{note}");
            self.note_once(note);
        }
    }

    /// Returns a report with the metrics since the shard started. `spare` is an empty set.
    pub(crate) fn take_stats(
        &mut self,
        shard: u32,
        broker: BrokerStats,
        mut lanes: LaneLevels,
        mut spare: Box<ShardMetrics>,
        now_ns: u64,
    ) -> ShardStats {
        lanes.stalled_ns = self.stalls.stalled_ns(now_ns);
        self.turns.drain_into(&mut self.metrics);
        self.data_waits.drain_into(&mut self.metrics.data_wait);
        self.stages.flush(&mut self.metrics.stages);
        spare.merge(&self.metrics);
        ShardStats {
            shard,
            broker,
            metrics: spare,
            long_turns: self.turns.long_turns(),
            lanes,
            notes: self.notes.clone(),
        }
    }
}
