//! Prepares dead letters and carries them to their topic.

use std::fmt;

use pelton_broker::{
    Event, Letter, Letters, Now, Properties, REAL_SUBSCRIPTION_PROPERTY, REAL_TOPIC_PROPERTY,
    Request, ShardOp,
};
use pelton_metrics::Warning;
use pelton_sys::log;

use crate::event_loop::requests::Pending;
use crate::health::FailureKind;
use crate::mesh::message::{LetterHop, PeerMessage, Redirected};
use crate::stats::TurnWork;
use crate::turn::Shard;

/// Makes a topic's name that of its first partition.
const FIRST_PARTITION: &str = "-partition-0";

impl Shard {
    /// Starts to store letters of this shard's broker.
    #[cold]
    pub(super) fn send_letter(&mut self, token: u64, mut letters: Box<Letters>) {
        let remove_acked = self.broker.entry_format().remove_acked;
        for letter in &mut letters.all {
            self.shared.warnings.count(Warning::DeadLetter);
            log_letter(letter, &letters.topic);
            remove_acked.inspect(|it| it(letter));
        }
        if let Some(letters) = self.frontend.hold_letter(token, letters) {
            self.route_letter(token, letters);
        }
    }

    /// Sends on the letters that have waited for their schema.
    #[cold]
    pub(super) fn send_held_letters(&mut self, now: Now, work: &mut TurnWork) {
        while let Some((token, letters)) = self.frontend.next_letter() {
            match letters {
                Ok(letters) => self.route_letter(token, letters),
                Err(error) => self.on_letter_reply(token, Err(error), now),
            }
        }
        // This also runs at the end of a turn, after the outbox has had its regular flush.
        self.flush_outbox(now, work);
    }

    /// Sends letters towards the shard of their topic.
    ///
    /// The dead-letter topic may be partitioned. Creating a topic with the plain name would then
    /// hide the letter from the subscribers of the partitions. So a letter first visits the shard
    /// of partition 0, and goes on to the plain name only if that partition does not exist. All
    /// letters take the same hops, which keeps their order.
    fn route_letter(&mut self, token: u64, letters: Box<Letters>) {
        if let Some(mut letters) = self.backend.send_letter(token, letters) {
            letters.topic.push_str(FIRST_PARTITION);
            self.forward_letter(self.shared.index, token, letters, LetterHop::FirstPartition);
        }
    }

    fn forward_letter(&mut self, origin: u32, token: u64, letters: Box<Letters>, hop: LetterHop) {
        let owner = self.routes.shard_of(&letters.topic);
        let item = Redirected::DeadLetter {
            origin,
            token,
            letters,
            hop,
        };
        self.outbox.send(owner, PeerMessage::Redirected(item));
    }

    /// Handles letters whose topic would belong to this shard.
    #[cold]
    pub(super) fn receive_letter(
        &mut self,
        origin: u32,
        token: u64,
        mut letters: Box<Letters>,
        hop: LetterHop,
        now: Now,
    ) {
        if hop == LetterHop::FirstPartition && !self.broker.has_topic(&letters.topic) {
            (letters.topic).truncate(letters.topic.len() - FIRST_PARTITION.len());
            return self.forward_letter(origin, token, letters, LetterHop::Named);
        }
        let request = Request::Shard(ShardOp::DeadLetter(letters));
        match self.take_name(&request) {
            Ok(topic) => {
                let pending = Pending::DeadLetter {
                    origin,
                    token,
                    topic,
                };
                self.requests
                    .submit(&mut self.broker, request, pending, now);
            }
            Err(error) => self
                .outbox
                .reply_dead_letter(origin, token, Err(error.to_string())),
        }
    }

    #[cold]
    pub(super) fn on_letter_reply(&mut self, token: u64, stored: Result<usize, String>, now: Now) {
        if let Err(error) = &stored {
            self.shared.monitor.report(
                FailureKind::DeadLetterFailed,
                format_args!("failed to store a dead letter: {error}"),
            );
        }
        let _ = self
            .broker
            .handle(Event::DeadLettered { token, stored }, now);
    }
}

/// After a crash or a timeout the program has seen no error, so this line may be its only notice.
fn log_letter(letter: &Letter, topic: &str) {
    let line = GivenUp { letter, topic };
    // A feed that is late misses many deadlines, whose lines would hide those of failed jobs.
    match Properties::of(&letter.properties).get("PELTON_REASON") {
        Some("deadline") => log!(once_a_minute WARN, "dead_letter", "{line}"),
        _ => log!(WARN, "dead_letter", "{line}"),
    }
}

/// Reads a letter's properties only if its line is within the rate limit of the log.
struct GivenUp<'a> {
    letter: &'a Letter,
    topic: &'a str,
}

impl fmt::Display for GivenUp<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = Properties::of(&self.letter.properties);
        let property = |name| all.get(name).unwrap_or_default();
        let (position, _partition) = property("ORIGIN_MESSAGE_ID")
            .rsplit_once(':')
            .unwrap_or_default();
        write!(
            f,
            "subscription {:?} of topic {:?} gives up entry {position} ({}), and moves it to {:?}",
            property(REAL_SUBSCRIPTION_PROPERTY),
            property(REAL_TOPIC_PROPERTY),
            property("PELTON_REASON"),
            self.topic
        )
    }
}
