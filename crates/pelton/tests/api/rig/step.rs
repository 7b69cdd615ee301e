//! Everything that the program can do. A preset gives each a weight.

use std::time::Duration;

/// One action on a random topic, subscription or member. `steps/` carries them out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Sends so many entries.
    Send(usize),
    /// Sends so many entries one at a time, and writes each itself if it can, as `store`, a wait and a flush do.
    Store(usize),
    /// Sends a message with an id, and does not wait for its outcome even in an exact plan.
    SendUnawaited,
    /// Sends enough small messages to fill a topic's memory, or its room for ids.
    Flood,
    /// Lets both producers of a topic send without a pause to slow consumers.
    Compete,
    /// Sends a large message to a new topic, while a flood of small ones to another outruns the disk.
    SendBesideFlood,
    /// Lets a running job of `Workers` send a follow-up to its own topic.
    FollowUp,
    ReopenProducers,
    /// Offers a batch with different keys, which must be refused.
    SendMixed,

    /// Receives without waiting, or lets a stage or `Workers` run.
    Receive,
    ReceiveAll,
    /// Begins an async receive, and polls it.
    Wait,
    /// Polls a member if it has been woken.
    Poll,
    /// Leaves an async receive pending but unpolled, as a `select!` does while another branch runs.
    Leave,
    /// Drops an async receive.
    GiveUp,
    Settle,
    Grant,
    Flush,
    RedeliverUnacked,
    /// Replaces one consumer, or one clone of a pool.
    Replace,
    /// Closes all members of a subscription, and opens new ones.
    Reopen,
    /// Gives the `Stop` of a subscription's members, lets them try to go on, and then reopens it.
    Stop,
    /// Opens or closes a further consumer beside a pool. Beside a keyed pool, that is another pool.
    ToggleNeighbour,
    /// Replaces the consumers by an Exclusive one for a moment, which acks cumulatively.
    AckCumulatively,
    /// Catches up, and sends until a job reaches a sleeping worker without a turn of the shard. On a durable
    /// topic, it sends a few jobs one at a time instead.
    ReachLease,

    /// Commits an atomic write with any number of sends and acks.
    Write,
    /// Takes one of these steps while a write is under way, and follows it with another write.
    DuringWrite(&'static [Step]),
    CloseWriter,
    /// Takes a destination away from its writers.
    Fence,
    /// Makes room, and waits for all writes.
    FinishWrites,

    /// Cancels a recent job, one that has started, or several of the oldest ones.
    Cancel,
    Seek,
    Rewind,
    Resubscribe,
    /// Pauses a subscription one time in three, and otherwise resumes it.
    SetPaused,
    /// Pauses a pool for a time, and waits for the end of that.
    PauseBriefly,
    /// Pauses a key of a keyed pool, with or without an end, or resumes it.
    PauseKey,
    /// Sets or clears the rate or the concurrency of a key.
    LimitKey,
    /// Ends the backoff of all jobs of a subscription, of a key or of one position.
    RetryNow,
    /// Lists the jobs of a subscription or of a key in small pages.
    List,
    SetRate,
    Limit,
    /// Sets what a subscription, its topic and the engine have already.
    SetAgain,
    Terminate,
    /// Terminates a topic that has new jobs for `Workers`, drains it, and creates it anew.
    WindDown,
    RecreateTopic,
    ReturnLetters,
    DiscardLetters,
    Reserve,
    /// Starts to move a partition or a dead-letter topic, which overlaps with the next steps.
    Move,
    /// Moves all topics to one shard, where they compete for memory and atomic writers can open.
    Gather,
    /// Starts to open a topic again, or to create, move or delete one that is otherwise unused.
    Request,
    /// Asks for the metrics, which show what the campaign has reached.
    Sample,

    ShiftClock,
    Stall,
    /// Lets a disk refuse new files, or gives it room again.
    FillDisk,
    /// Also fills the segment that is open.
    ExhaustDisk,
    /// Frees the disks, and restores the usual limits.
    MakeRoom,
    /// Fails a write, a sync or a change of the metadata. Any call may fail until the restart.
    BreakDisk,

    /// Runs one turn.
    Turn,
    /// Runs the engine for a random time up to this one.
    Run(Duration),
    Sleep(Duration),
    /// Runs the engine and the woken members until nothing has been received for a while.
    Rest,
    /// Runs the engine for a second without the consumers.
    Pause,
    /// Lets the engine store all acks and dead letters, and reads those.
    Quiet,
    /// Receives and finishes jobs until none is due.
    CatchUp,
    /// Removes all obstacles and finishes all jobs.
    Drain,
    Peek,
    /// Opens a reader, lets it read a little, or closes it.
    Read,
    ReadView,
}

/// The form of an entry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Form {
    Plain,
    Keyless,
    Batch,
    Delayed,
    Deadline,
    Id,
    Tombstone,
    /// It repeats a sequence number that has been stored.
    Resent,
}

/// What becomes of a message that `Workers` run. A handler rejects all but `Sound`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fate {
    Sound,
    Fails,
    FailsPermanently,
    Panics,
    /// It runs until its timeout, or fails if there is none.
    Hangs,
    /// It asks to run again later two times in three, and otherwise succeeds.
    Postpones,
    /// It fails, and names the delay of its retry.
    FailsForLater,
    /// It kills the process when any consumer finishes it.
    Crashes,
}

impl Fate {
    /// Returns whether `Workers` complete it in the end.
    pub(super) fn is_sound(self) -> bool {
        matches!(self, Fate::Sound | Fate::Postpones)
    }
}

/// What the program does with a delivery.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Settle {
    Ack,
    /// Acks one message of a batch, and keeps the delivery.
    AckPart,
    /// Acks it in an atomic write, which passes it on.
    Write,
    Nack,
    NackLater,
    Postpone,
    Drop,
    Release,
    Reject,
    Extend,
}

/// How a run of the engine ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Ending {
    /// Frees the disks, and shuts down. That must be quick.
    Shutdown,
    /// Shuts down whatever is waiting.
    Interrupt,
    Kill,
    PowerCut,
}
