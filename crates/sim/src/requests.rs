//! Requests about topics: which is carried out when, and what it comes to.
//!
//! What changes metadata holds once its write is stored, and not at all if that fails. Until then the
//! topic is busy: later requests about it wait, in order of arrival, and what is written is what holds
//! and that one change.

use std::collections::VecDeque;

use pelton_broker::storage::Durability;
use pelton_broker::{InitialPosition, Policy, SeekTo, SubscriptionKind, TopicRecord};

use crate::core::Ask;
use crate::oracle::{Check, Life, hold};
use crate::replies::Asked;
use crate::sub::{Seek, Sub, Wish};
use crate::unstored::Passed;
use crate::world::World;

/// What a client wants of a topic.
#[derive(Clone, Debug)]
pub(crate) enum Want {
    OpenTopic(Durability),
    DeleteTopic,
    /// By its place among the producers.
    OpenProducer(usize),
    /// By its place among the consumers.
    Subscribe(usize, Wish, InitialPosition),
    Unsubscribe(String),
    Seek(String, SeekTo),
    LastPosition(String),
    SetPolicy(Box<Policy>),
    Terminate,
}

#[derive(Debug)]
pub(crate) struct Wanted {
    id: u64,
    /// The life of the topic that was named; none: whichever has the name.
    life: Option<u64>,
    want: Want,
}

/// A write of metadata that is under way.
#[derive(Debug)]
pub(crate) struct Write {
    id: u64,
    topic: usize,
    want: Want,
    /// The core has asked for it.
    begun: bool,
    /// Durable ids of what it makes, as its record says.
    topic_key: u64,
    sub_key: u64,
}

/// Requests that are carried out one after the other, since the write they waited for has ended.
#[derive(Debug)]
pub(crate) struct GoingOn {
    topic: usize,
    /// The one that was carried out last, or the write itself.
    last: u64,
    waiting: VecDeque<Wanted>,
}

impl World {
    /// Asks for something of a topic, by its name if `life` is none.
    pub(crate) fn want(&mut self, topic: usize, life: Option<u64>, ask: Ask, want: Want) -> Check {
        let id = self.last_request + 1;
        match want {
            Want::OpenProducer(producer) => self.producers[producer].asked = Some(id),
            Want::Subscribe(consumer, ..) => self.consumers[consumer].asked = Some(id),
            _ => {}
        }
        let wanted = Wanted { id, life, want };
        let asked = match &mut self.oracle.topics[topic].waiting {
            Some(waiting) => {
                waiting.push_back(wanted);
                self.totals.waited += 1;
                Asked::Waits
            }
            None => self.carry_out(topic, wanted),
        };
        self.ask(self.oracle.topics[topic].shard, ask, asked)
    }

    /// A write ended: what it was for holds, or never was asked for; and who waited goes on.
    pub(crate) fn written(&mut self, shard: usize, is_stored: bool) -> Check {
        let write = self.shards[shard].writes.pop_front();
        let write = write.filter(|write| write.begun);
        hold("D20 writes", write.is_some(), || {
            "nobody wants it".to_owned()
        })?;
        let Some(write) = write else { return Ok(()) };
        let (id, topic) = (write.id, write.topic);
        let waiting = self.oracle.topics[topic].waiting.take();
        self.totals.failed += u64::from(!is_stored);
        let asked = match is_stored {
            true => self.make(topic, write.want, (write.topic_key, write.sub_key)),
            false => Asked::Refused("metadata"),
        };
        self.expect(id, asked);
        self.going_on = Some(GoingOn {
            topic,
            last: id,
            waiting: waiting.unwrap_or_default(),
        });
        Ok(())
    }

    /// Something came out of the core: once all that the last request brings about has, the next one
    /// of those that waited is carried out, until their topic is busy again.
    pub(crate) fn go_on(&mut self) {
        while let Some(GoingOn { topic, last, .. }) = self.going_on {
            let life = self.oracle.topics[topic].life.as_ref();
            let mut subs = life.into_iter().flat_map(|life| &life.subs);
            // A seek that is not stored is answered before the next request is looked at.
            let has_begun =
                |sub: &Sub| sub.to_reset.is_empty() && (sub.durable || !sub.is_seeking());
            match self.asked.get(&last) {
                None => {}
                Some((_, Asked::Seek { .. })) if subs.all(has_begun) => {}
                Some((_, Asked::Writes)) => {
                    let rest = self.going_on.take().map(|going_on| going_on.waiting);
                    self.oracle.topics[topic].waiting = rest;
                    return;
                }
                Some(_) => return,
            }
            let Some(going_on) = &mut self.going_on else {
                return;
            };
            let Some(next) = going_on.waiting.pop_front() else {
                self.going_on = None;
                return;
            };
            let id = next.id;
            going_on.last = id;
            let asked = self.carry_out(topic, next);
            self.expect(id, asked);
        }
    }

    fn expect(&mut self, id: u64, now: Asked) {
        if let Some((_, asked)) = self.asked.get_mut(&id) {
            *asked = now;
        }
    }

    /// The core writes a record of a topic, or that there is none: what holds, and one change of it.
    pub(crate) fn begun(
        &mut self,
        shard: usize,
        name: &str,
        record: Option<&TopicRecord>,
    ) -> Check {
        let writes = &mut self.shards[shard].writes;
        let write = writes.iter_mut().find(|write| !write.begun);
        let named = write.filter(|write| self.oracle.topics[write.topic].name == name);
        hold("D20 writes", named.is_some(), || {
            format!("nobody wants {name} to be {record:?}")
        })?;
        let Some(write) = self.shards[shard]
            .writes
            .iter_mut()
            .find(|write| !write.begun)
        else {
            return Ok(());
        };
        write.begun = true;
        let topic = &self.oracle.topics[write.topic];
        let Some(record) = record else {
            let deletes = matches!(write.want, Want::DeleteTopic);
            return hold("D20 writes", deletes, || format!("{name}: {write:?}"));
        };
        let none = Life::default();
        let life = topic.life.as_ref().unwrap_or(&none);
        let mut subs: Vec<(String, u64)> = life.durable_subs();
        let (mut policy, mut ended) = (life.policy().clone(), life.ended);
        write.topic_key = match life.key {
            0 => record.key,
            key => key,
        };
        match &write.want {
            Want::OpenTopic(_) => {}
            Want::Subscribe(consumer, ..) => {
                let new = record.subscriptions.last().map_or(0, |sub| sub.key);
                let known = subs.iter().any(|(_, key)| *key == new);
                write.sub_key = if known { 0 } else { new };
                subs.push((self.consumers[*consumer].sub.clone(), write.sub_key));
            }
            Want::Unsubscribe(gone) => subs.retain(|(name, _)| name != gone),
            Want::SetPolicy(new) => policy = Policy::clone(new),
            Want::Terminate => ended = true,
            Want::DeleteTopic | Want::OpenProducer(_) | Want::Seek(..) | Want::LastPosition(_) => {
                return hold("D20 writes", false, || format!("{write:?}: {record:?}"));
            }
        }
        let said = record.subscriptions.iter();
        let said: Vec<(String, u64)> = said.map(|sub| (sub.name.clone(), sub.key)).collect();
        let fine = said == subs
            && record.policy.clone().unwrap_or_default() == policy
            && record.terminated == ended
            && record.key == write.topic_key;
        hold("D20 record", fine, || {
            format!("{write:?} is written as {record:?}, {subs:?} are known")
        })
    }

    /// The process died while a write was under way: it is done, or never was begun.
    pub(crate) fn cut_off(&mut self, shard: usize, is_stored: bool) {
        let write = self.shards[shard].writes.pop_front();
        if let Some(write) = write.filter(|_| is_stored) {
            let subscribes = matches!(write.want, Want::Subscribe(..));
            self.make(write.topic, write.want, (write.topic_key, write.sub_key));
            // Nobody was told where it starts: anywhere up to the last place that is right.
            if subscribes
                && let Some(sub) = self.oracle.life(write.topic).subs.last_mut()
                && let Some((may, ack)) = sub.may_start.take()
            {
                (0..*may.end()).for_each(|at| sub.cursor.set_acked(at, ack));
            }
        }
        for topic in self
            .oracle
            .topics
            .iter_mut()
            .filter(|topic| topic.shard == shard)
        {
            topic.waiting = None;
        }
    }

    /// A request whose topic is not busy: what it is answered. If that is up to a write, its topic is
    /// busy from now on.
    fn carry_out(&mut self, topic: usize, wanted: Wanted) -> Asked {
        let state = &self.oracle.topics[topic];
        let durability = state.durability;
        let here = state.life.as_ref().map(|life| life.serial);
        if wanted.life.is_some() && wanted.life != here {
            return Asked::Refused("not found");
        }
        let mut is_stored = durability.is_stored();
        match &wanted.want {
            &Want::OpenTopic(asked_for) => match here {
                Some(_) if asked_for != durability => return Asked::Refused("durability"),
                Some(life) => return Asked::OpenTopic { topic, life },
                None => {}
            },
            Want::DeleteTopic => match &state.life {
                None => return Asked::Refused("not found"),
                Some(life) if life.is_used() => return Asked::Refused("in use"),
                Some(_) => {}
            },
            &Want::OpenProducer(producer) => return self.open_for(topic, producer),
            Want::Subscribe(consumer, wish, _) => {
                is_stored &= wish.durable;
                if let Some(asked) = self.join(topic, *consumer, wish) {
                    return asked;
                }
            }
            Want::Unsubscribe(name) => match self.oracle.life(topic).sub(name) {
                None => return Asked::Refused("not found"),
                Some(sub) if !sub.consumers.is_empty() => return Asked::Refused("in use"),
                Some(sub) => is_stored &= sub.durable,
            },
            Want::Seek(name, to) => return self.begin_seek(topic, name, to),
            Want::LastPosition(name) => {
                let last = self.oracle.last_of(topic, name);
                return last.map_or(Asked::Refused("not found"), Asked::LastPosition);
            }
            Want::SetPolicy(_) => {}
            Want::Terminate if durability == Durability::NonPersistent => {
                return Asked::Refused("not possible");
            }
            Want::Terminate if self.oracle.life(topic).ended => return Asked::Done,
            Want::Terminate => {}
        }
        if !is_stored {
            return self.make(topic, wanted.want, (0, 0));
        }
        let state = &mut self.oracle.topics[topic];
        state.waiting = Some(VecDeque::new());
        self.shards[state.shard].writes.push_back(Write {
            id: wanted.id,
            topic,
            want: wanted.want,
            begun: false,
            topic_key: 0,
            sub_key: 0,
        });
        Asked::Writes
    }

    /// It is so from now on.
    fn make(&mut self, topic: usize, want: Want, (topic_key, sub_key): (u64, u64)) -> Asked {
        match want {
            Want::OpenTopic(_) => {
                let mut life = self.new_life();
                life.key = topic_key;
                let serial = life.serial;
                self.oracle.topics[topic].life = Some(life);
                return Asked::OpenTopic {
                    topic,
                    life: serial,
                };
            }
            Want::DeleteTopic => {
                self.oracle.topics[topic].life = None;
                self.totals.removed += 1;
            }
            Want::Subscribe(consumer, wish, initial) => {
                self.make_sub(topic, consumer, (&wish, initial), sub_key);
                let joined = self.join(topic, consumer, &wish);
                return joined.expect("it is there now");
            }
            Want::Unsubscribe(name) => {
                self.oracle.forget_sub(topic, &name);
                self.totals.removed += 1;
            }
            Want::SetPolicy(policy) => {
                let now_ns = self.now.mono_ns;
                self.oracle.life(topic).use_policy(*policy, now_ns);
            }
            Want::Terminate => self.oracle.life(topic).ended = true,
            Want::OpenProducer(_) | Want::Seek(..) | Want::LastPosition(_) => {
                unreachable!("{want:?} changes no metadata")
            }
        }
        Asked::Done
    }

    fn open_for(&mut self, topic: usize, producer: usize) -> Asked {
        let now_ms = self.now.wall_ms;
        let state = &mut self.oracle.topics[topic];
        let stored = state.durability != Durability::NonPersistent;
        let life = state.life.as_mut().expect("it was named");
        if life.ended {
            return Asked::Refused("terminated");
        }
        let takes_less = stored && life.takes_less(now_ms).is_some();
        if takes_less && life.subs.iter().any(|sub| sub.may_start.is_some()) {
            return Asked::MayOpenProducer(producer);
        }
        if takes_less {
            return Asked::Refused("quota");
        }
        life.producers += 1;
        self.producers[producer].open = true;
        Asked::OpenProducer(producer)
    }

    /// Attaches a consumer to its subscription, if that is there; if not, and its keys cannot be its
    /// own even so, that is the answer.
    fn join(&mut self, topic: usize, consumer: usize, wish: &Wish) -> Option<Asked> {
        let now_ns = self.now.mono_ns;
        let topic = &mut self.oracle.topics[topic];
        let life = topic.life.as_mut().expect("it was named");
        let name = self.consumers[consumer].sub.clone();
        let policy = life.policy().clone();
        let of = (topic.name.as_str(), &life.entries[..]);
        let Some(sub) = life.subs.iter_mut().find(|sub| sub.name == name) else {
            let mut like_it = Sub::new(&name, wish.durable, &policy);
            let attached = like_it.attach(consumer, wish, of, now_ns);
            return (!attached).then_some(Asked::Refused("keys"));
        };
        if let Some(why) = refusal(sub, wish) {
            return Some(Asked::Refused(why));
        }
        if !sub.attach(consumer, wish, of, now_ns) {
            return Some(Asked::Refused("keys"));
        }
        self.consumers[consumer].attached = true;
        Some(Asked::Subscribe(consumer))
    }

    fn make_sub(
        &mut self,
        topic: usize,
        consumer: usize,
        (wish, initial): (&Wish, InitialPosition),
        key: u64,
    ) {
        self.oracle.last_ack += 1;
        let ack = self.oracle.last_ack;
        let durability = self.oracle.topics[topic].durability;
        let life = self.oracle.life(topic);
        let mut sub = Sub::new(&self.consumers[consumer].sub, wish.durable, life.policy());
        sub.key = key;
        if durability == Durability::NonPersistent {
            sub.passed = Some(Passed::new(life.entries.len()));
        } else {
            sub.start(life.start_of(durability, &initial.into()), ack);
        }
        life.subs.push(sub);
    }

    fn begin_seek(&mut self, topic: usize, name: &str, to: &SeekTo) -> Asked {
        self.oracle.last_ack += 1;
        let (ack, failed) = (self.oracle.last_ack, false);
        let state = &mut self.oracle.topics[topic];
        let poisoned = self.shards[state.shard].poisoned && state.durability.is_stored();
        let life = state.life.as_mut().expect("it was named");
        let start = life.start_of(state.durability, to);
        match life.subs.iter_mut().find(|sub| sub.name == name) {
            None => Asked::Refused("not found"),
            Some(sub) if sub.passed.is_some() => Asked::Refused("not possible"),
            Some(sub) if poisoned && sub.durable => Asked::Refused("poisoned"),
            Some(sub) => {
                let seek = Seek { start, ack, failed };
                sub.begin_seek(seek, &life.entries, self.now.mono_ns);
                Asked::Seek { topic, ack }
            }
        }
    }
}

impl Life {
    /// Whether somebody is attached who keeps it from being deleted.
    fn is_used(&self) -> bool {
        self.producers > 0 || self.subs.iter().any(|sub| !sub.consumers.is_empty())
    }

    /// Name and durable id of each.
    pub(crate) fn durable_subs(&self) -> Vec<(String, u64)> {
        let durable = self.subs.iter().filter(|sub| sub.durable);
        durable.map(|sub| (sub.name.clone(), sub.key)).collect()
    }
}

/// Why a subscription takes no such consumer.
fn refusal(sub: &Sub, wish: &Wish) -> Option<&'static str> {
    let used = !sub.consumers.is_empty();
    if used && (sub.kind == SubscriptionKind::Exclusive || sub.kind != wish.kind) {
        return Some("busy");
    }
    let suits = sub.keys.as_ref().is_none_or(|keys| keys.suits(&wish.keys));
    if used && !suits {
        return Some("key mode");
    }
    (sub.durable != wish.durable).then_some("not possible")
}
