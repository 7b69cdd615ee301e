//! The topics to which a subscription's dead letters go.
//!
//! The default name joins those of the topic and the subscription, so `acme` with `eu-billing` and `acme-eu`
//! with `billing` would get the same one. The first source that sends a letter there *owns* that topic.
//! It refuses the other one, which then uses its *second name*.

use serde::{Deserialize, Serialize};

use super::Properties;
use super::name::{NAME_BYTES_MAX, fnv1a, without_defaults};
use super::policy::DEAD_LETTER_SUBSCRIPTION;

/// The end of the names that a [`LetterSource`] gives to dead-letter topics.
pub const DEAD_LETTER_SUFFIX: &str = "-DLQ";

/// The property of a dead letter that names the topic or partition from which it comes.
pub const REAL_TOPIC_PROPERTY: &str = "REAL_TOPIC";

/// The property of a dead letter that names the subscription which gave it up.
pub const REAL_SUBSCRIPTION_PROPERTY: &str = "REAL_SUBSCRIPTION";

/// The property of a returned letter that names the subscription for which it is meant.
pub const RETURNED_TO_PROPERTY: &str = "PELTON_RETURNED_TO";

/// A subscription that gives up entries, on all partitions of its topic.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub struct LetterSource {
    /// The topic, without the suffix of a partition.
    pub topic: String,
    /// The subscription.
    pub subscription: String,
}

impl PartialEq for LetterSource {
    fn eq(&self, other: &Self) -> bool {
        self.subscription == other.subscription
            && without_defaults(&self.topic) == without_defaults(&other.topic)
    }
}

impl LetterSource {
    /// Returns the source for a subscription of a topic, or of any of its partitions.
    #[must_use]
    pub fn new(topic: &str, subscription: &str) -> Self {
        Self {
            topic: (split_partition(topic).map_or(topic, |it| it.0)).to_owned(),
            subscription: subscription.to_owned(),
        }
    }

    /// Returns the source of an entry with these properties, if it is a dead letter.
    #[must_use]
    pub fn of_letter(properties: &[u8]) -> Option<Self> {
        let (topic, subscription) = given_up_by(properties)?;
        Some(Self::new(topic, subscription))
    }

    /// Returns `<topic>-<subscription>-DLQ`, adjusted to a name that clients can use.
    #[must_use]
    pub fn default_name(&self) -> String {
        self.name_with(DEAD_LETTER_SUFFIX)
    }

    /// Returns the name to use if another source owns the default one.
    #[must_use]
    pub fn second_name(&self) -> String {
        // No name has a line break, so no two sources give the same text.
        let text = format!("{}\n{}", without_defaults(&self.topic), self.subscription);
        self.name_with(&format!(
            "-{:016x}{DEAD_LETTER_SUFFIX}",
            fnv1a(text.as_bytes())
        ))
    }

    fn name_with(&self, suffix: &str) -> String {
        let name = format!("{}-{}", self.topic, self.subscription.replace('/', "_"));
        let fits = name.floor_char_boundary(NAME_BYTES_MAX - suffix.len());
        format!("{}{suffix}", &name[..fits])
    }
}

/// Returns the topic or partition and the subscription that gave up an entry with these properties, if it is a
/// dead letter.
#[must_use]
pub fn given_up_by(properties: &[u8]) -> Option<(&str, &str)> {
    let all = Properties::of(properties);
    Some((
        all.get(REAL_TOPIC_PROPERTY)?,
        all.get(REAL_SUBSCRIPTION_PROPERTY)?,
    ))
}

/// Returns whether the names are the default ones of a dead-letter topic, or of its subscription.
#[must_use]
pub fn is_named_for_letters(topic: &str, subscription: &str) -> bool {
    let parent = split_partition(topic).map_or(topic, |it| it.0);
    parent.ends_with(DEAD_LETTER_SUFFIX) || subscription == DEAD_LETTER_SUBSCRIPTION
}

/// Returns whether an entry with these properties was returned to a subscription other than this one.
pub(crate) fn is_returned_to_another(properties: &[u8], subscription: &str) -> bool {
    let all = Properties::of(properties);
    // If it fails again, its next letter keeps the property.
    (all.get(RETURNED_TO_PROPERTY)).is_some_and(|it| it != subscription)
        && all.get(REAL_TOPIC_PROPERTY).is_none()
}

/// Returns the partitioned topic's name and the partition number, if this is a partition.
///
/// Unlike the shard, this accepts `-partition-01`, since the names of existing dead-letter
/// topics depend on it.
pub(crate) fn split_partition(topic: &str) -> Option<(&str, u32)> {
    let (rest, number) = topic.rsplit_once('-')?;
    Some((rest.strip_suffix("-partition")?, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_with_one_default_name_have_second_names_of_their_own() {
        let (a, b) = (
            LetterSource::new("acme", "eu-billing"),
            LetterSource::new("acme-eu-partition-3", "billing"),
        );
        assert_eq!(a.default_name(), "acme-eu-billing-DLQ");
        assert_eq!(b.default_name(), "acme-eu-billing-DLQ");
        assert_ne!(a, b);
        // Stored letters are found by these names, so they must never change.
        assert_eq!(a.second_name(), "acme-eu-billing-18ca3dde589d037f-DLQ");
        assert_ne!(a.second_name(), b.second_name());
    }

    #[test]
    fn all_spellings_and_partitions_of_a_topic_are_one_source() {
        let short = LetterSource::new("jobs", "workers");
        let full = LetterSource::new("persistent://public/default/jobs-partition-1", "workers");
        assert_eq!(short, full);
        assert!(full.second_name().ends_with(&short.second_name()));
        let long = LetterSource::new(&"é".repeat(250), &"s".repeat(100));
        assert!(long.second_name().len() <= NAME_BYTES_MAX);
    }
}
