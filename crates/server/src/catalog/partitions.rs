//! Topics with partitions: how many each has. A partition is a topic of its own; the topic itself is none.
//!
//! Source: wire spec 5.2, rule D143.

use std::collections::BTreeMap;
use std::io;

use pelton_shard::broker::check_name;
use pelton_shard::{Kv, KvWrite};
use pelton_wire::{ServerError, TopicName, partition_name};

use crate::catalog::not_kept;
use crate::error::Refusal;
use crate::topic::TopicPath;

/// Of keys in the server's store; behind it the topic.
const KEY_PREFIX: &str = "partitions/";

/// Partitions of one topic: each is a producer or a consumer of every client of it.
pub const PARTITIONS_MAX: u32 = 1_000;

/// Numbers of partitions by topic, in full.
#[derive(Debug, Default)]
pub(crate) struct Partitions(BTreeMap<String, u32>);

impl Partitions {
    pub(crate) fn load(kept: &[(String, Vec<u8>)]) -> io::Result<Partitions> {
        let mut topics = BTreeMap::new();
        for (key, value) in kept {
            if let Some(topic) = key.strip_prefix(KEY_PREFIX) {
                topics.insert(topic.to_owned(), serde_json::from_slice(value)?);
            }
        }
        Ok(Partitions(topics))
    }

    pub(crate) fn any(&self) -> bool {
        !self.0.is_empty()
    }

    /// 0: it has none.
    pub(crate) fn of(&self, topic: &str) -> u32 {
        self.0.get(topic).copied().unwrap_or(0)
    }

    /// The names of all partitioned topics.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Whether `named` is a declared partition.
    pub(crate) fn contains(&self, named: &TopicPath) -> bool {
        named
            .partition
            .is_some_and(|number| number.cast_unsigned() < self.of(&named.parent))
    }

    /// The names of all partitions.
    pub(crate) fn each(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|(topic, &partitions)| {
            let name = TopicName::parse(topic).ok();
            let names = name.map(|name| (0..partitions).map(move |n| partition_name(name, n)));
            names
                .into_iter()
                .flatten()
                .filter(|name| check_name("topic", name).is_ok())
        })
    }

    /// Whether producers and consumers may be of this topic, which `exists` or not.
    ///
    /// # Errors
    /// It is one of partitions, not a partition; it is a partition that there is not, or no topic at all.
    pub(crate) fn admit(&self, named: &TopicPath, exists: bool) -> Result<(), Refusal> {
        let name = &named.name;
        if self.of(name) > 0 {
            return Err(Refusal::not_allowed(format!(
                "topic {name} has partitions: name one of them, as {name}-partition-0"
            )));
        }
        let partitions = match named.partition {
            Some(_) => self.of(&named.parent),
            None => 0,
        };
        match self.contains(named) || (exists && partitions == 0) {
            true => Ok(()),
            false => {
                let text = match partitions {
                    0 => format!("there is no topic {name}"),
                    _ => format!("topic {} has {partitions} partitions", named.parent),
                };
                Err(Refusal::new(ServerError::TopicNotFound, text))
            }
        }
    }

    /// Checks that a topic may have this many partitions.
    pub(crate) fn check_growth(&self, named: &TopicPath, partitions: u32) -> Result<(), Refusal> {
        let (name, has) = (&named.name, self.of(&named.name));
        if named.partition.is_some() {
            let text = format!("topic {name} is a partition: it has none");
            return Err(Refusal::not_allowed(text));
        }
        if !(1..=PARTITIONS_MAX).contains(&partitions) || partitions < has {
            return Err(Refusal::not_allowed(format!(
                "topic {name} has {has} partitions and cannot have {partitions}: give {} to {PARTITIONS_MAX}",
                has.max(1)
            )));
        }
        let suffix = format!("-partition-{}", partitions - 1);
        check_name("topic", &format!("{name}{suffix}")).map_err(|error| {
            Refusal::new(
                ServerError::InvalidTopicName,
                format!("with the suffix {suffix}, {error}"),
            )
        })
    }

    /// Stores a new partition count, which is never lower than the current one.
    pub(crate) fn grow(
        &mut self,
        store: Option<&Kv>,
        named: &TopicPath,
        partitions: u32,
    ) -> Result<u32, Refusal> {
        self.check_growth(named, partitions)?;
        let (name, has) = (&named.name, self.of(&named.name));
        if let Some(store) = store
            && partitions > has
        {
            keep(store, name, Some(partitions))?;
        }
        self.0.insert(name.clone(), partitions);
        Ok(partitions)
    }

    /// It has none any more; its partitions were deleted before.
    pub(crate) fn forget(&mut self, store: Option<&Kv>, named: &TopicPath) -> Result<(), Refusal> {
        if let Some(store) = store {
            keep(store, &named.name, None)?;
        }
        self.0.remove(&named.name);
        Ok(())
    }
}

fn keep(store: &Kv, topic: &str, partitions: Option<u32>) -> Result<(), Refusal> {
    let key = format!("{KEY_PREFIX}{topic}");
    let value = partitions.map(|partitions| partitions.to_string().into_bytes());
    (store.apply(&[KvWrite { key, value }]))
        .map_err(|error| not_kept("number of partitions", &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(topic: &str) -> TopicPath {
        TopicPath::parse(topic).expect("a name")
    }

    #[test]
    fn a_topic_gets_more_partitions_and_never_fewer_after_a_restart_too() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Kv::open(&dir.path().join("server.redb")).expect("a store");
        let mut partitions = Partitions::default();
        let mut grow = |to| partitions.grow(Some(&store), &named("t"), to);
        assert_eq!(grow(3), Ok(3));
        assert_eq!(grow(5), Ok(5));
        for refused in [0, 4, PARTITIONS_MAX + 1] {
            assert!(grow(refused).is_err(), "{refused}");
        }
        let of_partition = partitions.grow(Some(&store), &named("t-partition-1"), 2);
        assert!(of_partition.is_err());
        let kept = store.load().expect("readable");
        let kept = Partitions::load(&kept).expect("readable");
        let topic = "persistent://public/default/t";
        assert_eq!((kept.of(topic), kept.of("persistent://a/b/t")), (5, 0));
        let names: Vec<String> = kept.each().collect();
        assert_eq!(names.len(), 5);
        assert_eq!(names[4], format!("{topic}-partition-4"));
        partitions
            .forget(Some(&store), &named("t"))
            .expect("it may");
        assert!(!partitions.any());
        assert_eq!(store.load().expect("readable"), []);
    }

    #[test]
    fn one_produces_to_partitions_and_not_to_what_has_them() {
        let mut partitions = Partitions::default();
        partitions.grow(None, &named("t"), 2).expect("it may");
        let admit = |topic, exists| {
            let admitted = partitions.admit(&named(topic), exists);
            admitted.map_err(|refusal| refusal.code)
        };
        assert_eq!(admit("t", true), Err(ServerError::NotAllowed));
        assert_eq!(admit("t-partition-1", false), Ok(()));
        assert_eq!(
            admit("t-partition-2", true),
            Err(ServerError::TopicNotFound)
        );
        // Of a topic that has no partitions the name is one like any other.
        assert_eq!(admit("u-partition-2", true), Ok(()));
        assert_eq!(
            admit("u-partition-2", false),
            Err(ServerError::TopicNotFound)
        );
        assert_eq!(admit("u", true), Ok(()));
        assert_eq!(admit("u", false), Err(ServerError::TopicNotFound));
    }
}
