//! Requests for dead letters.

use pelton::consumers::Jobs;
use pelton::policy::Letters;

use crate::rig::dice::Dice;
use crate::rig::event::{Event, Seen};
use crate::rig::run::Run;

impl Run<'_, '_> {
    /// Names the source or the dead-letter topic. The return overlaps with the next steps, and may be refused.
    pub(super) fn return_letters(&mut self) -> Option<()> {
        let sub = self.world.choose(self.process.subs_with_letters())?;
        let (topic, name) = match self.world.one_in(2) {
            true => {
                let name = self.process.letter_topic_name(sub);
                let dead = self.ask(self.process.engine.topic(name).begin())?;
                (dead, "dlq".to_owned())
            }
            false => {
                let source = &self.process.topics[self.plan.subs[sub].topic].whole;
                (source.clone(), self.plan.sub_name(sub))
            }
        };
        self.record(Event::ReturnBegun { sub });
        self.leave(topic.begin_return_dead_letters(&name, Letters::All), |_| {
            true
        });
        Some(())
    }

    /// Lists the letters of a subscription in pages, and discards them. They count as read, so the checkers of
    /// letters find one that is listed wrongly, that comes again, or that is discarded in place of another.
    pub(super) fn discard_letters(&mut self) -> Option<()> {
        let sub = self.world.choose(self.process.subs_with_letters())?;
        // It would still receive the letters that it has prefetched.
        self.letter_readers.remove(&sub);
        // The calls wait for a sync, which a full disk without a segment prevents.
        let was_exhausted = std::mem::replace(&mut self.process.is_exhausted, true);
        let discarded = self.list_and_discard(sub);
        self.process.is_exhausted &= was_exhausted;
        discarded
    }

    fn list_and_discard(&mut self, sub: usize) -> Option<()> {
        let source = self.process.topics[self.plan.subs[sub].topic].whole.clone();
        let (name, count) = (self.plan.sub_name(sub), 1 + self.world.index(20));
        let (mut listed, mut from) = (Vec::new(), None);
        loop {
            let page = self.ask(source.begin_peek_dead_letters(&name, Jobs::All, from, count))?;
            listed.extend(page.messages);
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        let mut positions = Vec::new();
        for letter in listed.chunk_by(|a, b| a.position == b.position) {
            assert_eq!(letter[0].dead_letter.as_ref().unwrap().subscription, name);
            if letter.iter().all(|it| !it.payload.is_empty()) {
                positions.push(letter[0].position);
                let seen = Seen::listed(letter);
                self.record(Event::Letter { sub, seen });
            }
        }
        // A return that is under way can take a letter first.
        let has_returns = self.judge.history.has_returns;
        let discard = source.begin_discard_dead_letters(&name, Letters::At(&positions));
        let count = self.ask_unless(discard, |_| has_returns)?;
        assert_eq!(count, positions.len() as u64);
        (count > 0).then_some(())
    }
}
