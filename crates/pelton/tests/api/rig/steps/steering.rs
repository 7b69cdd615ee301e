//! Pauses with an end, the overrides of keys, retries on demand, and listing.

use std::ops::Range;

use pelton::consumers::{EntryState, Jobs, Pause, PeekedMessage};
use pelton::error::ErrorKind;

use crate::rig::dice::{Dice, ms};
use crate::rig::event::{Chosen, Event, KeySetting, Moment};
use crate::rig::plan::{Rate, Style, SubPlan};
use crate::rig::run::Run;

impl Chosen {
    /// Returns the bytes of the key.
    fn key(self) -> [u8; 4] {
        match self {
            Chosen::Key(key) => key.to_le_bytes(),
            _ => [0; 4],
        }
    }

    fn jobs(self, key: &[u8]) -> Jobs<'_> {
        match self {
            Chosen::All => Jobs::All,
            Chosen::Key(_) => Jobs::Key(key),
            Chosen::At(_, position) => Jobs::At(position),
        }
    }

    fn partitions(self, all: usize) -> Range<usize> {
        match self {
            Chosen::At(partition, _) => partition..partition + 1,
            _ => 0..all,
        }
    }
}

impl Run<'_, '_> {
    pub(super) fn pause_briefly(&mut self) -> Option<()> {
        let sub = self.pick_sub(|it| it.style == Style::Pool)?;
        let time = ms(500) + self.some_ticks();
        // A call that failed would leave the history without the pause of some partitions.
        (!self.is_broken()).then_some(())?;
        for part in self.process.parts_of(sub) {
            self.ask(part.begin_set_paused(&self.plan.sub_name(sub), time));
        }
        self.record(Event::Paused {
            sub,
            is_paused: true,
        });
        self.receive(sub, 100);
        self.run_for(time + ms(2));
        self.record(Event::Paused {
            sub,
            is_paused: false,
        });
        Some(())
    }

    pub(super) fn pause_key(&mut self) -> Option<()> {
        let soon_ms = self.judge.history.wall_ms + self.some_ticks().as_millis() as u64;
        self.set_any_key(KeySetting::PausedUntil(self.world.pick(&[
            0,
            0,
            soon_ms,
            soon_ms,
            u64::MAX,
        ])))
    }

    pub(super) fn limit_key(&mut self) -> Option<()> {
        let rate = Rate {
            per_second: self.world.pick(&[4, 200]),
            burst: 1 + self.world.index(3) as u32,
        };
        self.set_any_key(match self.world.one_in(2) {
            true => KeySetting::Rate(self.world.pick(&[None, Some(rate), Some(rate)])),
            false => KeySetting::Concurrency(self.world.pick(&[None, Some(1), Some(2), Some(3)])),
        })
    }

    fn set_any_key(&mut self, setting: KeySetting) -> Option<()> {
        let sub = self.pick_sub(SubPlan::is_keyed_pool)?;
        self.set_key(sub, self.pick_key(), setting);
        Some(())
    }

    fn pick_key(&self) -> u32 {
        self.world.index(self.plan.keys) as u32
    }

    fn set_key(&mut self, sub: usize, key: u32, setting: KeySetting) {
        let (name, bytes, mut is_done) = (self.plan.sub_name(sub), key.to_le_bytes(), true);
        for part in self.process.parts_of(sub) {
            let call = match setting {
                KeySetting::PausedUntil(ms) => {
                    part.begin_set_key_paused(&name, bytes, Pause::UntilMs(ms))
                }
                KeySetting::Rate(it) => part.begin_set_key_rate(&name, bytes, it.map(Rate::policy)),
                KeySetting::Concurrency(it) => part.begin_set_key_concurrency(&name, bytes, it),
            };
            self.overlap();
            let is_tight = self.plan.tracking_bytes < 1 << 20;
            is_done &=
                (self.ask_unless(call, |it| is_tight && it.kind() == ErrorKind::Full)).is_some();
        }
        self.record(Event::KeySet {
            sub,
            key,
            setting,
            is_done,
        });
    }

    pub(super) fn clear_overrides(&mut self, sub: usize) {
        for (key, known) in self.judge.history.subs[sub].keys.clone() {
            let settings = [
                (known.paused_until_ms > 0, KeySetting::PausedUntil(0)),
                (known.rate.is_some(), KeySetting::Rate(None)),
            ];
            for (_, setting) in settings.into_iter().filter(|it| it.0 || known.is_doubted) {
                self.set_key(sub, key, setting);
            }
        }
    }

    /// Reads all pages.
    fn peek_all(&mut self, sub: usize, chosen: Chosen) -> Option<Vec<PeekedMessage>> {
        let count = 1 + self.world.index(8) + self.judge.history.subs[sub].jobs.len() / 4;
        let (name, parts, mut all) = (
            self.plan.sub_name(sub),
            self.process.parts_of(sub),
            Vec::new(),
        );
        for partition in chosen.partitions(parts.len()) {
            let mut from = None;
            loop {
                let (part, key) = (&parts[partition], chosen.key());
                let page = self.ask(part.begin_peek(&name, chosen.jobs(&key), from, count))?;
                assert!(page.messages.len() <= count);
                all.extend(page.messages.into_iter().map(|mut it| {
                    it.partition = partition;
                    it
                }));
                from = page.next;
                if from.is_none() {
                    break;
                }
            }
        }
        Some(all)
    }

    pub(super) fn list(&mut self) -> Option<()> {
        let sub = self.pick_sub(|it| !it.forwards())?;
        let chosen = self
            .world
            .pick(&[Chosen::All, Chosen::Key(self.pick_key())]);
        // The listing need not have what is stored after it has begun.
        self.collect();
        let jobs = self.peek_all(sub, chosen)?;
        self.judge
            .probe(&Moment::Listed { sub, chosen, jobs }, &mut self.process);
        Some(())
    }

    pub(super) fn retry_now(&mut self) -> Option<()> {
        let sub = self.pick_sub(|it| !it.forwards())?;
        let before = self.peek_all(sub, Chosen::All)?;
        let waiting = Vec::from_iter(
            before
                .iter()
                .filter(|it| it.state == EntryState::BackingOff),
        );
        let one = self
            .world
            .choose(&waiting)
            .map(|it| Chosen::At(it.partition, it.position));
        let chosen = self
            .world
            .pick(&[Chosen::All, Chosen::Key(self.pick_key()), one?]);
        let (name, parts) = (self.plan.sub_name(sub), self.process.parts_of(sub));
        let mut count = Some(0);
        for partition in chosen.partitions(parts.len()) {
            let key = chosen.key();
            let retried = self.ask(parts[partition].begin_retry_now(&name, chosen.jobs(&key)));
            count = count.zip(retried).map(|it| it.0 + it.1);
        }
        let history = &self.judge.history;
        let was_waiting = |&it: &usize| {
            let entry = &history.entries[it];
            let is_same = |job: &&PeekedMessage| {
                (job.partition, Some(job.position)) == (entry.partition, entry.position)
            };
            count.is_some()
                && waiting
                    .iter()
                    .any(|it| is_same(it) && it.due_unix_ms.is_some())
        };
        let backing_off = history.subs[sub]
            .jobs
            .keys()
            .copied()
            .filter(was_waiting)
            .collect();
        self.record(Event::Retried {
            sub,
            chosen,
            backing_off,
        });
        let (count, after) = (count?, self.peek_all(sub, Chosen::All)?);
        self.probe(Moment::Retried {
            chosen,
            count,
            before,
            after,
        });
        Some(())
    }
}
