//! Prepares dead letters and carries them to their topic.

use pelton_broker::{Event, Letter, Now, Properties, Request, ShardOp};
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
    /// Starts to store a letter of this shard's broker.
    #[cold]
    pub(super) fn send_letter(&mut self, token: u64, mut letter: Box<Letter>) {
        self.shared.warnings.count(Warning::DeadLetter);
        log_letter(&letter);
        if let Some(remove_acked) = self.broker.entry_format().remove_acked {
            remove_acked(&mut letter);
        }
        if let Some(letter) = self.frontend.hold_letter(token, letter) {
            self.route_letter(token, letter);
        }
    }

    /// Sends on the letters that have waited for their schema.
    #[cold]
    pub(super) fn send_held_letters(&mut self, now: Now, work: &mut TurnWork) {
        while let Some((token, letter)) = self.frontend.next_letter() {
            match letter {
                Ok(letter) => self.route_letter(token, letter),
                Err(error) => self.on_letter_reply(token, Err(error), now),
            }
        }
        // This also runs at the end of a turn, after the outbox has had its regular flush.
        self.flush_outbox(now, work);
    }

    /// Sends a letter towards the shard of its topic.
    ///
    /// The dead-letter topic may be partitioned. Creating a topic with the plain name would then
    /// hide the letter from the subscribers of the partitions. So a letter first visits the shard
    /// of partition 0, and goes on to the plain name only if that partition does not exist. All
    /// letters take the same hops, which keeps their order.
    fn route_letter(&mut self, token: u64, letter: Box<Letter>) {
        if let Some(mut letter) = self.backend.send_letter(token, letter) {
            letter.topic.push_str(FIRST_PARTITION);
            self.forward_letter(self.shared.index, token, letter, LetterHop::FirstPartition);
        }
    }

    fn forward_letter(&mut self, origin: u32, token: u64, letter: Box<Letter>, hop: LetterHop) {
        let owner = self.routes.shard_of(&letter.topic);
        let item = Redirected::DeadLetter {
            origin,
            token,
            letter,
            hop,
        };
        self.outbox.send(owner, PeerMessage::Redirected(item));
    }

    /// Handles a letter whose topic would belong to this shard.
    #[cold]
    pub(super) fn receive_letter(
        &mut self,
        origin: u32,
        token: u64,
        mut letter: Box<Letter>,
        hop: LetterHop,
        now: Now,
    ) {
        if hop == LetterHop::FirstPartition && !self.broker.has_topic(&letter.topic) {
            (letter.topic).truncate(letter.topic.len() - FIRST_PARTITION.len());
            return self.forward_letter(origin, token, letter, LetterHop::Named);
        }
        let request = Request::Shard(ShardOp::DeadLetter(letter));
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
    pub(super) fn on_letter_reply(&mut self, token: u64, stored: Result<(), String>, now: Now) {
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
fn log_letter(letter: &Letter) {
    let property = |name| {
        Properties::of(&letter.properties)
            .get(name)
            .unwrap_or_default()
    };
    let (position, _partition) = property("ORIGIN_MESSAGE_ID")
        .rsplit_once(':')
        .unwrap_or_default();
    let line = format_args!(
        "subscription {:?} of topic {:?} gives up entry {position} ({}), and moves it to {:?}",
        property("REAL_SUBSCRIPTION"),
        property("REAL_TOPIC"),
        property("PELTON_REASON"),
        letter.topic
    );
    // A feed that is late misses many deadlines, whose lines would hide those of failed jobs.
    match property("PELTON_REASON") {
        "deadline" => log!(once_a_minute WARN, "dead_letter", "{line}"),
        _ => log!(WARN, "dead_letter", "{line}"),
    }
}
