//! The spellings of a topic's name.
//!
//! `orders`, `public/default/orders` and `persistent://public/default/orders` name one topic. It
//! keeps the spelling that created it, so each side gets back the names it has always had. All
//! spellings route to one shard, which replaces the spelling in a request by the one it knows. A
//! name that is invalid in Pulsar has no other spelling.

use std::borrow::Cow;

use pelton_ordered::{CompactSort, OrderedMap};
use pelton_wire::{Domain, Namespace, TopicName};

/// Returns the shortest spelling of `name`.
#[must_use]
pub fn short(name: &str) -> &str {
    match TopicName::parse(name) {
        Ok(parsed) if parsed.domain == Domain::NonPersistent => name,
        Ok(parsed) if parsed.namespace == Namespace::DEFAULT => parsed.local,
        Ok(_) => name.strip_prefix("persistent://").unwrap_or(name),
        Err(_) => name,
    }
}

/// Returns every spelling of `name`, longest first.
fn spellings(name: &str) -> Vec<String> {
    let Ok(parsed) = TopicName::parse(name) else {
        return vec![name.to_owned()];
    };
    let mut all = vec![parsed.to_string()];
    if parsed.domain == Domain::Persistent {
        all.push(format!("{}/{}", parsed.namespace, parsed.local));
        all.push(short(name).to_owned());
        all.dedup();
    }
    all
}

/// Returns what precedes the shortest spelling in `name`.
fn prefix(name: &str) -> &str {
    &name[..name.len() - short(name).len()]
}

/// Returns the shortest spelling without the number of a partition, and whether it had one.
fn family(name: &str) -> (&str, bool) {
    let short = short(name);
    match TopicName::parse(name).is_ok_and(|it| it.partition().is_some()) {
        true => (short.trim_end_matches(|it: char| it.is_ascii_digit()), true),
        false => (short, false),
    }
}

/// The names that are stored in several spellings, which earlier releases allowed.
///
/// Each of those spellings stays a topic of its own, and any other means the longest of them. If
/// that holds for one partition it holds for all, so two partitioned topics never share one.
#[derive(Debug, Default)]
pub(crate) struct AmbiguousNames {
    /// The prefixes in use, by family: for plain topics, and for partitions.
    prefixes: [OrderedMap<Box<str>, Vec<Box<str>>>; 2],
}

impl AmbiguousNames {
    /// Finds the ambiguous ones among the names of all stored topics.
    pub(crate) fn among<'a>(stored: impl IntoIterator<Item = &'a str>) -> AmbiguousNames {
        let mut stored = Vec::from_iter(stored.into_iter().map(|name| (short(name), name)));
        stored.compact_sort();
        let mut ambiguous = AmbiguousNames::default();
        let groups = stored.chunk_by(|a, b| a.0 == b.0);
        for &(_, name) in groups.filter(|group| group.len() > 1).flatten() {
            let (family, is_partition) = family(name);
            let prefixes = ambiguous.prefixes[usize::from(is_partition)].entry(family.into());
            let prefixes = prefixes.or_default();
            prefixes.push(prefix(name).into());
            prefixes.compact_sort_by_key(|it| it.len());
            prefixes.dedup();
        }
        ambiguous
    }

    /// Returns a string that is equal for two names if and only if they mean the same topic.
    pub(crate) fn key<'a>(&self, name: &'a str) -> Cow<'a, str> {
        if self.prefixes.iter().all(OrderedMap::is_empty) {
            return short(name).into();
        }
        let (family, is_partition) = family(name);
        match self.prefixes[usize::from(is_partition)]
            .get(family)
            .map(Vec::as_slice)
        {
            Some(all) if all.iter().any(|it| **it == *prefix(name)) => name.into(),
            Some([.., longest]) => format!("{longest}{}", short(name)).into(),
            _ => short(name).into(),
        }
    }

    /// Returns the other spellings that mean the same topic as `name`, longest first.
    pub(crate) fn aliases(&self, name: &str) -> Vec<String> {
        let (mut all, key) = (spellings(name), self.key(name));
        all.retain(|other| other != name && self.key(other) == key);
        all
    }

    /// Returns the name by which Pulsar clients reach a topic, if they can.
    pub(crate) fn full_name(&self, name: &str) -> Option<String> {
        let full = TopicName::parse(name).ok()?.to_string();
        (self.key(&full) == self.key(name)).then_some(full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: &str = "persistent://public/default/t";

    #[test]
    fn only_persistent_pulsar_names_have_aliases() {
        let ambiguous = AmbiguousNames::default();
        assert_eq!(ambiguous.aliases("t"), [FULL, "public/default/t"]);
        assert_eq!(ambiguous.aliases(FULL), ["public/default/t", "t"]);
        assert_eq!(ambiguous.aliases("a/b/t"), ["persistent://a/b/t"]);
        assert_eq!(ambiguous.aliases("persistent://a/b/t"), ["a/b/t"]);
        for alone in [
            "non-persistent://public/default/t",
            "a/b",
            "x://a/b/t",
            "a b/c/d",
            "",
        ] {
            assert_eq!((ambiguous.aliases(alone), short(alone)), (vec![], alone));
        }
        assert_eq!(ambiguous.full_name("t").as_deref(), Some(FULL));
        assert_eq!(ambiguous.full_name("a/b"), None);
    }

    #[test]
    fn twins_stay_apart_with_all_their_partitions() {
        let full = |suffix| format!("{FULL}{suffix}");
        let first = full("p-partition-0");
        let ambiguous =
            AmbiguousNames::among(["t", FULL, "tp-partition-0", &first, "u", "public/default/u"]);
        assert!(ambiguous.aliases("t").is_empty());
        assert_eq!(ambiguous.aliases(FULL), ["public/default/t"]);
        assert_eq!(ambiguous.full_name("t"), None);
        assert!(ambiguous.aliases("tp-partition-17").is_empty());
        // Clients reach the longest spelling.
        assert_eq!(
            ambiguous.key("persistent://public/default/u"),
            "public/default/u"
        );
        for other in ["p", "-partition-0", "1"] {
            assert_eq!(ambiguous.key(&full(other)), format!("t{other}"));
        }
    }
}
