//! Every message that arrives was sent, byte for byte, and is stored at one position.

use pelton::Position;

use super::Checker;
use crate::rig::event::{Event, Outcome, Seen};
use crate::rig::history::{History, State};

pub(super) struct Payloads;

fn compare(seen: &Seen, history: &History<'_>) {
    let sent = &history.entries[seen.serial()];
    let is_refused = matches!(sent.outcome, Outcome::Refused(_) | Outcome::Duplicate(_));
    assert!(!is_refused, "{seen:?} was not to be stored: {sent:?}");
    for message in &seen.messages {
        let payload = match sent.bytes {
            0 => Vec::new(),
            bytes => message.label.payload(sent.fate, bytes),
        };
        let key = sent.key.map(|it| it.to_le_bytes().to_vec());
        let is_its_own =
            message.label.serial == seen.serial() && u32::from(message.label.index) < sent.messages;
        assert!(
            is_its_own && message.payload.0 == payload && message.key == key,
            "{seen:?} differs from {sent:?}"
        );
    }
    assert!(
        seen.labels().is_sorted_by(|a, b| a < b),
        "{seen:?} is shuffled"
    );
}

fn compare_entry(entry: usize, seen: &Seen, history: &History<'_>) {
    compare(seen, history);
    assert_eq!(
        history.entries[entry].position,
        Some(seen.position),
        "entry {entry} is stored twice"
    );
}

impl Checker for Payloads {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Started {
                attempt,
                entry,
                ref seen,
            } => {
                compare_entry(entry, seen, history);
                // Not even a seek lets a subscription find a returned letter that was not its own.
                let sub = history.attempts[attempt].by.sub;
                if entry != seen.serial()
                    && let Some(first) = history.subs[sub].jobs.get(&seen.serial())
                {
                    let may_have_died =
                        first.deaths > 0 || matches!(first.state, State::Running { .. });
                    assert!(may_have_died, "s{sub} gets a second {seen:?}");
                }
            }
            Event::Letter { ref seen, .. } => compare(seen, history),
            Event::Found { ref backlogs } => {
                backlogs
                    .iter()
                    .flatten()
                    .for_each(|(&entry, seen)| compare_entry(entry, seen, history));
            }
            Event::Outcome { entry, ref outcome } => {
                let is_right = match (outcome, history.entries[entry].position) {
                    (_, None) | (Outcome::Hidden(_) | Outcome::Stored(Position::NOWHERE), _) => {
                        true
                    }
                    (outcome, Some(position)) => *outcome == Outcome::Stored(position),
                };
                assert!(is_right, "{outcome:?} for {:?}", history.entries[entry]);
            }
            _ => {}
        }
    }
}
