//! Parsing and canonical formatting of topic names.

use std::fmt;

use crate::ServerError;

/// Bytes of the longest name, in its canonical form.
const NAME_BYTES_MAX: usize = 1_024;

/// The separator before a partition index.
const PARTITION_INFIX: &str = "-partition-";

/// Whether a topic keeps its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Domain {
    /// `persistent`.
    Persistent,
    /// `non-persistent`: only connected consumers receive messages.
    NonPersistent,
}

impl Domain {
    /// Returns the scheme used in topic names.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Persistent => "persistent",
            Self::NonPersistent => "non-persistent",
        }
    }
}

/// `tenant/name`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Namespace<'a> {
    /// The owning tenant.
    pub tenant: &'a str,
    /// Its name within the tenant.
    pub name: &'a str,
}

impl<'a> Namespace<'a> {
    /// The namespace of unqualified topic names.
    pub const DEFAULT: Namespace<'static> = Namespace {
        tenant: "public",
        name: "default",
    };

    /// Parses `tenant/name`.
    ///
    /// # Errors
    /// Unless there are two parts, made of letters, digits and `-=:._`.
    pub fn parse(text: &'a str) -> Result<Self, InvalidName> {
        let (tenant, name) = text.split_once('/').ok_or(InvalidName)?;
        if !is_part(tenant) || !is_part(name) {
            return Err(InvalidName);
        }
        Ok(Self { tenant, name })
    }
}

impl fmt::Display for Namespace<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tenant, self.name)
    }
}

/// A topic name. Displays in canonical form: `persistent://public/default/orders`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName<'a> {
    /// The persistence domain.
    pub domain: Domain,
    /// The topic's namespace.
    pub namespace: Namespace<'a>,
    /// The local name, including any `-partition-N` suffix.
    pub local: &'a str,
}

impl<'a> TopicName<'a> {
    /// Parses `local`, `tenant/namespace/local` or a full name.
    ///
    /// # Errors
    /// If the name has another form (including the legacy one with a cluster), an empty part or an
    /// invalid tenant or namespace, or is too long.
    pub fn parse(text: &'a str) -> Result<Self, InvalidName> {
        let (domain, path) = match text.split_once("://") {
            Some(("persistent", path)) => (Domain::Persistent, path),
            Some(("non-persistent", path)) => (Domain::NonPersistent, path),
            Some(_) => return Err(InvalidName),
            None if text.contains('/') => (Domain::Persistent, text),
            None => return Self::new(Domain::Persistent, Namespace::DEFAULT, text),
        };
        let (namespace, local) = path.rsplit_once('/').ok_or(InvalidName)?;
        Self::new(domain, Namespace::parse(namespace)?, local)
    }

    fn new(domain: Domain, namespace: Namespace<'a>, local: &'a str) -> Result<Self, InvalidName> {
        let bytes = domain.as_str().len()
            + "://".len()
            + namespace.tenant.len()
            + "/".len()
            + namespace.name.len()
            + "/".len()
            + local.len();
        if local.is_empty() || bytes > NAME_BYTES_MAX {
            return Err(InvalidName);
        }
        Ok(Self {
            domain,
            namespace,
            local,
        })
    }

    /// Returns N if the name ends in `-partition-N` with N in canonical decimal form.
    #[must_use]
    pub fn partition(&self) -> Option<u32> {
        self.split_partition().map(|(_, partition)| partition)
    }

    /// Returns the name without its partition suffix.
    #[must_use]
    pub fn parent(&self) -> Self {
        let local = self
            .split_partition()
            .map_or(self.local, |(local, _)| local);
        Self { local, ..*self }
    }

    fn split_partition(&self) -> Option<(&'a str, u32)> {
        // Ids of messages carry the index as an i32.
        split_partition(self.local)
            .filter(|&(local, index)| !local.is_empty() && i32::try_from(index).is_ok())
    }
}

impl fmt::Display for TopicName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            domain,
            namespace,
            local,
        } = self;
        write!(f, "{}://{namespace}/{local}", domain.as_str())
    }
}

/// Returns the name of a partition of `topic`. That of a [`TopicName`] is in full.
#[must_use]
pub fn partition_name(topic: impl fmt::Display, partition: u32) -> String {
    format!("{topic}{PARTITION_INFIX}{partition}")
}

/// Returns the topic and index that [`partition_name`] turns into `name`, if there are any.
#[must_use]
pub fn split_partition(name: &str) -> Option<(&str, u32)> {
    let (topic, digits) = name.rsplit_once(PARTITION_INFIX)?;
    let is_canonical = digits == "0" || !digits.starts_with(['0', '+']);
    is_canonical.then_some((topic, digits.parse().ok()?))
}

/// Returns whether `text` is a valid tenant or namespace name.
fn is_part(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-=:._".contains(&byte);
    !text.is_empty() && text.bytes().all(allowed)
}

/// An invalid topic or namespace name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a name: expected tenant/namespace, and topic or [domain://]tenant/namespace/topic")]
pub struct InvalidName;

impl InvalidName {
    /// The error code to respond with.
    pub const CODE: ServerError = ServerError::InvalidTopicName;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the canonical name, parent and partition index.
    fn check(text: &str, expected: Option<(&str, &str, Option<u32>)>) {
        let parsed = TopicName::parse(text).ok().map(|name| {
            let again = name.to_string();
            assert_eq!(TopicName::parse(&again), Ok(name), "{text}");
            (again, name.parent().to_string(), name.partition())
        });
        let parsed = parsed
            .as_ref()
            .map(|(name, parent, partition)| (&name[..], &parent[..], *partition));
        assert_eq!(parsed, expected, "{text}");
    }

    fn plain(text: &str, canonical: &str) {
        check(text, Some((canonical, canonical, None)));
    }

    #[test]
    fn every_form_becomes_the_full_name() {
        plain("t", "persistent://public/default/t");
        plain("a/b/t", "persistent://a/b/t");
        plain("persistent://a/b/t", "persistent://a/b/t");
        plain("non-persistent://a/b/t", "non-persistent://a/b/t");
        plain("a-=:._9/b/ö ?%2F", "persistent://a-=:._9/b/ö ?%2F");
    }

    #[test]
    fn invalid_names_are_rejected() {
        let forms = "|a/b|a/b/c/d|persistent://|persistent://t|persistent://a/b|persistent://a/b/|\
                     persistent://a//t|persistent:///b/t|persistent://a/c/b/t|http://a/b/t|a/b/|/b/t|\
                     a b/c/t|ä/b/t|://a/b/t";
        for text in forms.split('|') {
            check(text, None);
        }
    }

    #[test]
    fn a_name_of_1024_bytes_is_the_longest() {
        let local = |bytes: usize| "t".repeat(bytes - "persistent://public/default/".len());
        assert!(TopicName::parse(&local(1_024)).is_ok());
        assert_eq!(TopicName::parse(&local(1_025)), Err(InvalidName));
    }

    #[test]
    fn partition_suffix_must_be_canonical() {
        let partition = |text: &str, parent: &str, partition| {
            check(text, Some((text, parent, Some(partition))));
        };
        let full = "persistent://a/b/t-partition-0";
        partition(full, "persistent://a/b/t", 0);
        let full = "persistent://a/b/t-partition-1-partition-2147483647";
        partition(full, "persistent://a/b/t-partition-1", 2_147_483_647);
        for digits in ["", "01", "+1", "-1", "1x", "2147483648"] {
            let name = format!("persistent://a/b/t-partition-{digits}");
            plain(&name, &name);
        }
        plain("-partition-1", "persistent://public/default/-partition-1");
        let topic = TopicName::parse("t").expect("a name");
        let third = partition_name(topic, 3);
        partition(&third, "persistent://public/default/t", 3);
    }

    #[test]
    fn a_namespace_has_two_parts() {
        let namespace = Namespace::parse("public/default");
        assert_eq!(namespace, Ok(Namespace::DEFAULT));
        assert_eq!(Namespace::DEFAULT.to_string(), "public/default");
        for text in ["", "public", "a/b/c", "/b", "a/"] {
            assert_eq!(Namespace::parse(text), Err(InvalidName), "{text}");
        }
    }
}
