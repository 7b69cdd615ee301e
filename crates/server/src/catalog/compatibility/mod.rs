//! Compatibility strategies, which decide whether a topic's schema may change.
//!
//! A check is given up after too many steps. Under a transitive strategy, that count includes every
//! earlier version. A producer whose schema is a stored version needs no check.

mod avro;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use pelton_wire::SchemaType;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use avro::{Budget, can_read, parse};

pub(crate) const STRATEGY_POLICY: &str = "schemaCompatibilityStrategy";

/// Pulsar's name for a strategy that is not set.
pub(super) const UNDEFINED: &str = "UNDEFINED";

/// The steps that a check spends on each earlier version, however small it is.
const VERSION_STEPS: usize = 100;

/// Pulsar's `SchemaCompatibilityStrategy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Strategy {
    /// Even the type may change.
    AlwaysCompatible,
    AlwaysIncompatible,
    /// The new schema can read what the current one wrote.
    Backward,
    /// The current schema can read what the new one writes.
    Forward,
    #[default]
    Full,
    BackwardTransitive,
    ForwardTransitive,
    FullTransitive,
}

/// The parts of a schema that a compatibility check compares.
#[derive(Clone, Copy)]
pub(super) struct Definition<'a> {
    pub(super) kind: SchemaType,
    pub(super) data: &'a [u8],
    pub(super) properties: &'a [(Vec<u8>, Vec<u8>)],
}

impl Definition<'_> {
    /// Returns the type of the `key` or `value` of a KeyValue schema.
    fn type_of(&self, side: &str) -> &[u8] {
        let name = format!("{side}.schema.type");
        let found = self.properties.iter().find(|it| it.0 == name.as_bytes());
        found.map_or(b"BYTES".as_slice(), |it| it.1.as_slice())
    }
}

impl Strategy {
    /// `UNDEFINED` becomes null, which unsets the policy.
    pub(super) fn normalize(value: Value) -> Result<Value, String> {
        if value == UNDEFINED {
            return Ok(Value::Null);
        }
        let strategy = Strategy::deserialize(value).map_err(|error| error.to_string())?;
        Ok(json!(strategy))
    }

    /// Returns whether the strategy compares definitions of this type with each other.
    pub(super) fn compares(self, kind: SchemaType) -> bool {
        use Strategy::{AlwaysCompatible, AlwaysIncompatible};
        is_avro(kind) && !matches!(self, AlwaysCompatible | AlwaysIncompatible)
    }

    /// Like [`Strategy::check`] for the schema of a consumer, which only has to read.
    pub(super) fn check_reader<'a>(
        self,
        schema: Definition<'_>,
        versions: impl Iterator<Item = (u64, Definition<'a>)>,
    ) -> Result<(), String> {
        let rule = match self {
            Strategy::Forward | Strategy::ForwardTransitive | Strategy::Full => Strategy::Backward,
            Strategy::FullTransitive => Strategy::BackwardTransitive,
            strategy => strategy,
        };
        self.apply(rule, schema, versions)
    }

    /// Checks a new schema against the `earlier` versions, which are given newest first.
    pub(super) fn check<'a>(
        self,
        schema: Definition<'_>,
        earlier: impl Iterator<Item = (u64, Definition<'a>)>,
    ) -> Result<(), String> {
        self.apply(self, schema, earlier)
    }

    /// Checks by `rule`. A refusal names `self`, which is the strategy that was set.
    fn apply<'a>(
        self,
        rule: Strategy,
        schema: Definition<'_>,
        earlier: impl Iterator<Item = (u64, Definition<'a>)>,
    ) -> Result<(), String> {
        let (kind, mut earlier) = (schema.kind, earlier.peekable());
        if self == Strategy::AlwaysCompatible {
            return Ok(());
        }
        if let Some(current) = earlier.peek().map(|it| it.1.kind).filter(|&it| it != kind) {
            return Err(format!(
                "the topic has a schema of type {current:?}, not {kind:?}"
            ));
        }
        let refuse = |cause: &str| format!("{STRATEGY_POLICY} is {}, and {cause}", json!(self));
        let (is_backward, is_forward, versions) = match rule {
            Strategy::AlwaysCompatible => return Ok(()),
            Strategy::AlwaysIncompatible if earlier.peek().is_none() => return Ok(()),
            Strategy::AlwaysIncompatible => return Err(refuse("the topic has another schema")),
            Strategy::Backward => (true, false, 1),
            Strategy::Forward => (false, true, 1),
            Strategy::Full => (true, true, 1),
            Strategy::BackwardTransitive => (true, false, usize::MAX),
            Strategy::ForwardTransitive => (false, true, usize::MAX),
            Strategy::FullTransitive => (true, true, usize::MAX),
        };
        let earlier = earlier.take_while(|it| it.1.kind == kind).take(versions);
        let mut budget = Budget::default();
        compare(schema, earlier, is_backward, is_forward, &mut budget).map_err(|cause| {
            // A check that has run out of steps has not found the schema to be invalid or incompatible.
            match budget.check() {
                Ok(()) => refuse(&cause),
                Err(limit) => refuse(&format!("the schema is too complex to check: {limit}")),
            }
        })
    }
}

/// Checks that `schema` is valid, and compatible with each earlier version in the given directions.
fn compare<'a>(
    schema: Definition<'_>,
    earlier: impl Iterator<Item = (u64, Definition<'a>)>,
    is_backward: bool,
    is_forward: bool,
    budget: &mut Budget,
) -> Result<(), String> {
    let invalid = |cause| format!("the schema is not valid: {cause}");
    // The definitions in `schema`, so that each is parsed only once.
    let mut parsed = BTreeMap::new();
    if is_avro(schema.kind) {
        parsed.insert(schema.data, parse(schema.data, budget).map_err(invalid)?);
    }
    for (version, old) in earlier {
        // Finding the parts compares their bytes, and searches the properties of both schemas.
        budget.begin("reading a version");
        let properties = schema.properties.len() + old.properties.len();
        budget.spend(VERSION_STEPS + old.data.len() / 1_024 + properties)?;
        for (new, old) in avro_parts(schema, old)? {
            let new = match parsed.entry(new) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(parse(new, budget).map_err(invalid)?),
            };
            let old =
                parse(old, budget).map_err(|it| format!("version {version} is not valid: {it}"))?;
            if is_backward && let Err(cause) = can_read(new, &old, budget) {
                return Err(format!(
                    "the schema cannot read data of version {version}: {cause}"
                ));
            }
            if is_forward && let Err(cause) = can_read(&old, new, budget) {
                return Err(format!(
                    "version {version} cannot read data of the schema: {cause}"
                ));
            }
        }
    }
    Ok(())
}

/// Clients describe all three in Avro's schema language.
fn is_avro(kind: SchemaType) -> bool {
    [SchemaType::Avro, SchemaType::Json, SchemaType::Protobuf].contains(&kind)
}

/// A new definition and an old one.
type Pair<'n, 'o> = (&'n [u8], &'o [u8]);

/// Pairs the Avro definitions in two schemas of one type. Fails if anything else has changed.
fn avro_parts<'n, 'o>(
    new: Definition<'n>,
    old: Definition<'o>,
) -> Result<Vec<Pair<'n, 'o>>, String> {
    let kind = new.kind;
    if is_avro(kind) {
        return Ok(vec![(new.data, old.data)]);
    }
    // For a type without a definition, Python's client sends `null` and the others send nothing.
    if [new.data, old.data]
        .into_iter()
        .all(|it| matches!(it, b"" | b"null"))
    {
        return Ok(Vec::new());
    }
    let sides = split_key_value(new.data).zip(split_key_value(old.data));
    let Some((new_sides, old_sides)) = sides.filter(|_| kind == SchemaType::KeyValue) else {
        return Err(format!("changes to a {kind:?} schema cannot be checked"));
    };
    let mut parts = Vec::new();
    for (at, side) in ["key", "value"].into_iter().enumerate() {
        match new.type_of(side) {
            it if it != old.type_of(side) => return Err(format!("the {side} has another type")),
            _ if new_sides[at] == old_sides[at] => {}
            b"AVRO" | b"JSON" | b"PROTOBUF" => parts.push((new_sides[at], old_sides[at])),
            _ => {
                return Err(format!(
                    "changes to a {side} of this {side}.schema.type cannot be checked"
                ));
            }
        }
    }
    Ok(parts)
}

/// Returns the two length-prefixed definitions of a KeyValue schema.
pub(crate) fn split_key_value(mut data: &[u8]) -> Option<[&[u8]; 2]> {
    let mut next = || {
        let (length, rest) = data.split_first_chunk()?;
        // Clients write -1 for an empty definition.
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0);
        let (definition, rest) = rest.split_at_checked(length)?;
        data = rest;
        Some(definition)
    };
    Some([next()?, next()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(fields: &str) -> String {
        format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#)
    }

    /// `versions` are oldest first, and the last one is new.
    fn check(strategy: Strategy, versions: &[&str]) -> Result<(), String> {
        let versions = Vec::from_iter(versions.iter().map(|it| record(it)));
        let mut all = versions.iter().map(|it| Definition {
            kind: SchemaType::Avro,
            data: it.as_bytes(),
            properties: &[],
        });
        let new = all.next_back().unwrap();
        strategy.check(new, all.enumerate().rev().map(|(n, it)| (n as u64, it)))
    }

    #[test]
    fn each_strategy_checks_its_directions_and_versions() {
        use Strategy::*;
        let (none, int) = ("", r#"{"name":"a","type":"int"}"#);
        let optional = r#"{"name":"a","type":"int","default":0}"#;
        let long = r#"{"name":"a","type":"long"}"#;
        let nullable = r#"{"name":"a","type":["null","int"],"default":null}"#;
        let false_default = r#"{"name":"a","type":"int","default":null}"#;
        let backward = [Backward, BackwardTransitive];
        let forward = [Forward, ForwardTransitive];
        let checking = [backward, forward, [Full, FullTransitive]].concat();
        for (versions, accepting) in [
            (&[none, optional][..], &checking[..]),
            (&[none, nullable], &checking),
            (&[int, false_default], &checking),
            (&[none, false_default], &forward),
            (&[none, int], &forward),
            (&[int, none], &backward),
            (&[int, long], &backward),
            (&[nullable, int], &forward),
            (
                &[none, optional, int],
                &[Backward, Forward, Full, ForwardTransitive],
            ),
            (
                &[int, optional, none],
                &[Backward, Forward, Full, BackwardTransitive],
            ),
        ] {
            for &strategy in &checking {
                let result = check(strategy, versions);
                let expected = accepting.contains(&strategy);
                assert_eq!(
                    result.is_ok(),
                    expected,
                    "{strategy:?} {versions:?} {result:?}"
                );
            }
            assert!(check(AlwaysCompatible, versions).is_ok());
            assert!(check(AlwaysIncompatible, versions).is_err());
        }
    }

    #[test]
    fn invalid_definitions_are_refused() {
        for field in [
            "{",
            "7",
            r#"{"name":"a"}"#,
            r#"{"name":"","type":"int"}"#,
            r#"{"name":"a","type":"Missing"}"#,
            r#"{"name":"a","type":"a b"}"#,
            r#"{"name":"a","type":["int","int"]}"#,
            r#"{"name":"a","type":{"type":"fixed","name":"F","size":-1}}"#,
            r#"{"name":"a","type":{"type":"enum","name":"E","aliases":["?"],"symbols":[1]}}"#,
        ] {
            let error = check(Strategy::Full, &[field]).unwrap_err();
            assert!(error.contains("is not valid"), "{field}: {error}");
        }
    }

    #[test]
    fn a_default_is_checked_only_if_a_reader_needs_it() {
        for field in [
            r#"{"name":"a","type":"int","default":"0"}"#,
            r#"{"name":"a","type":"R","default":{}}"#,
            r#"{"name":"a","type":{"type":"record","name":"S","fields":[{"name":"s","type":"S"}]},"default":{"s":{}}}"#,
        ] {
            assert_eq!(check(Strategy::Full, &[field]), Ok(()));
            assert_eq!(check(Strategy::Full, &[field, field]), Ok(()));
            let error = check(Strategy::Backward, &["", field]).unwrap_err();
            assert!(error.contains("has no default"), "{field}: {error}");
        }
    }

    #[test]
    fn a_type_that_is_reached_by_name_is_compared() {
        let named = |kind| {
            format!(r#"{{"type":"record","name":"S","fields":[{{"name":"x","type":"{kind}"}}]}}"#)
        };
        let by_name = r#"{"name":"b","type":"S"}"#;
        let old = format!(r#"{{"name":"a","type":{}}},{by_name}"#, named("int"));
        for (kind, is_accepted) in [("long", true), ("string", false)] {
            let new = format!(
                r#"{{"name":"c","type":["null",{}],"default":null}},{by_name}"#,
                named(kind)
            );
            assert_eq!(
                check(Strategy::Backward, &[&old, &new]).is_ok(),
                is_accepted,
                "{kind}"
            );
        }
    }

    #[test]
    fn a_huge_definition_is_refused_only_where_it_would_be_compared() {
        let padding = " ".repeat(256 << 10);
        assert!(
            check(Strategy::Full, &[&padding])
                .unwrap_err()
                .contains("exceeds")
        );
        assert_eq!(check(Strategy::AlwaysCompatible, &[&padding]), Ok(()));
    }

    #[test]
    fn a_transitive_check_has_one_limit_for_all_versions() {
        let fields = (0..1_000).map(|n| format!(r#"{{"name":"field{n}","type":"int"}}"#));
        let fields = Vec::from_iter(fields).join(",");
        let versions = vec![fields.as_str(); 1_000];
        assert_eq!(check(Strategy::FullTransitive, &versions[..40]), Ok(()));
        assert_eq!(check(Strategy::Full, &versions), Ok(()));
        let error = check(Strategy::FullTransitive, &versions).unwrap_err();
        let expected =
            "too complex to check: comparing it with the earlier versions exceeds 4000000";
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn a_recursive_record_can_evolve() {
        let next = r#"{"name":"next","type":["null","R"],"default":null}"#;
        let more = format!(
            r#"{next},{{"name":"all","type":{{"type":"array","items":"R"}},"default":[]}}"#
        );
        assert_eq!(check(Strategy::Full, &[next, &more]), Ok(()));
    }

    #[test]
    fn the_deepest_definition_fits_the_stack() {
        let arrays = r#"{"type":"array","items":"#.repeat(124);
        let field = |leaf| {
            format!(
                r#"{{"name":"a","type":{arrays}"{leaf}"{}}}"#,
                "}".repeat(124)
            )
        };
        assert_eq!(
            check(Strategy::Backward, &[&field("int"), &field("long")]),
            Ok(())
        );
        assert!(check(Strategy::Full, &[&field("int"), &field("long")]).is_err());
    }
}
