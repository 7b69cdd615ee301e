//! Compatibility strategies, which decide whether a topic's schema may change.

use std::panic::catch_unwind;

use apache_avro::Schema;
use apache_avro::schema::ResolvedSchema;
use apache_avro::schema_compatibility::{Compatibility, SchemaCompatibility};
use pelton_wire::SchemaType;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) const STRATEGY_POLICY: &str = "schemaCompatibilityStrategy";

/// The library's messages can quote both schemas in full.
const CAUSE_CHARS_MAX: usize = 300;

/// The comparison of fields takes quadratic time, during which the catalog admits no client.
const DEFINITION_BYTES_MAX: usize = 256 << 10;

/// Pulsar's `SchemaCompatibilityStrategy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Strategy {
    /// Any definition of the same type is accepted.
    #[default]
    Undefined,
    /// Even the type may change.
    AlwaysCompatible,
    AlwaysIncompatible,
    /// The new schema can read what the current one wrote.
    Backward,
    /// The current schema can read what the new one writes.
    Forward,
    Full,
    BackwardTransitive,
    ForwardTransitive,
    FullTransitive,
}

/// The type and definition of a schema.
pub(super) type Definition<'a> = (SchemaType, &'a [u8]);

impl Strategy {
    /// `UNDEFINED` becomes null, which unsets the policy.
    pub(super) fn normalize(value: Value) -> Result<Value, String> {
        match serde_json::from_value(value).map_err(|error| error.to_string())? {
            Strategy::Undefined => Ok(Value::Null),
            strategy => Ok(json!(strategy)),
        }
    }

    /// Returns whether the strategy compares definitions of this type with each other.
    pub(super) fn compares(self, kind: SchemaType) -> bool {
        use Strategy::{AlwaysCompatible, AlwaysIncompatible, Undefined};
        is_avro(kind) && !matches!(self, Undefined | AlwaysCompatible | AlwaysIncompatible)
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
        (kind, data): Definition<'_>,
        earlier: impl Iterator<Item = (u64, Definition<'a>)>,
    ) -> Result<(), String> {
        let mut earlier = earlier.peekable();
        if self == Strategy::AlwaysCompatible {
            return Ok(());
        }
        if let Some(&(_, (current, _))) = earlier.peek().filter(|(_, (it, _))| *it != kind) {
            return Err(format!(
                "the topic has a schema of type {current:?}, not {kind:?}"
            ));
        }
        let refuse = |cause: &str| format!("{STRATEGY_POLICY} is {}, and {cause}", json!(self));
        let (is_backward, is_forward, versions) = match rule {
            Strategy::Undefined | Strategy::AlwaysCompatible => return Ok(()),
            Strategy::AlwaysIncompatible if earlier.peek().is_none() => return Ok(()),
            Strategy::AlwaysIncompatible => return Err(refuse("the topic has another schema")),
            Strategy::Backward => (true, false, 1),
            Strategy::Forward => (false, true, 1),
            Strategy::Full => (true, true, 1),
            Strategy::BackwardTransitive => (true, false, usize::MAX),
            Strategy::ForwardTransitive => (false, true, usize::MAX),
            Strategy::FullTransitive => (true, true, usize::MAX),
        };
        if !is_avro(kind) {
            return earlier.next().map_or(Ok(()), |_| {
                Err(refuse(&format!(
                    "changes to a {kind:?} schema cannot be checked"
                )))
            });
        }
        let new = parse(data).map_err(|it| refuse(&format!("the schema is not valid: {it}")))?;
        let same_type = earlier.take_while(|(_, (it, _))| *it == kind);
        for (version, (_, data)) in same_type.take(versions) {
            let old = parse(data)
                .map_err(|it| refuse(&format!("version {version} is not valid: {it}")))?;
            if is_backward && let Err(cause) = can_read(&new, &old) {
                let cause = format!("the schema cannot read data of version {version}: {cause}");
                return Err(refuse(&cause));
            }
            if is_forward && let Err(cause) = can_read(&old, &new) {
                let cause = format!("version {version} cannot read data of the schema: {cause}");
                return Err(refuse(&cause));
            }
        }
        Ok(())
    }
}

/// Clients describe all three in Avro's schema language.
fn is_avro(kind: SchemaType) -> bool {
    [SchemaType::Avro, SchemaType::Json, SchemaType::Protobuf].contains(&kind)
}

fn parse(data: &[u8]) -> Result<Schema, String> {
    if data.len() > DEFINITION_BYTES_MAX {
        return Err(format!("it exceeds {DEFINITION_BYTES_MAX} bytes"));
    }
    let mut definition = serde_json::from_slice(data).map_err(shorten)?;
    drop_null_defaults(&mut definition);
    // The definition comes from a client, and a panic would end the catalog thread.
    let parsed = catch_unwind(|| Schema::parse(definition)).map_err(|_| "the parser failed")?;
    parsed.map_err(shorten)
}

/// Clients write `"default": null` also on fields that cannot be null, where it means that there is no
/// default. Pulsar tolerates that, and the parser does not.
fn drop_null_defaults(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_null_defaults),
        Value::Object(fields) => {
            let is_null = |kind: &Value| kind == "null" || kind["type"] == "null";
            let is_nullable = fields.get("type").is_some_and(|kind| match kind {
                Value::Array(union) => union.iter().any(is_null),
                kind => is_null(kind),
            });
            if !is_nullable && fields.get("default") == Some(&Value::Null) {
                fields.remove("default");
            }
            let nested = fields.iter_mut().filter(|(key, _)| *key != "default");
            nested.for_each(|(_, it)| drop_null_defaults(it));
        }
        _ => {}
    }
}

/// The library compares references by name alone, so this also compares what they refer to.
fn can_read(reader: &Schema, writer: &Schema) -> Result<(), String> {
    can_read_by_name(reader, writer)?;
    let [reader, writer] = [reader, writer].map(|it| ResolvedSchema::new(it).map_err(shorten));
    let (reader, writer) = (reader?, writer?);
    reader.get_names().iter().try_for_each(|(name, reader)| {
        let writer = writer.get_names().get(name);
        writer.map_or(Ok(()), |writer| can_read_by_name(reader, writer))
    })
}

fn can_read_by_name(reader: &Schema, writer: &Schema) -> Result<(), String> {
    match SchemaCompatibility::can_read(writer, reader).map_err(shorten)? {
        Compatibility::Full => Ok(()),
        Compatibility::Partial => Err("a union lacks a branch, or an enum a symbol".to_owned()),
    }
}

fn shorten(cause: impl ToString) -> String {
    cause.to_string().chars().take(CAUSE_CHARS_MAX).collect()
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
        let mut all = versions.iter().map(|it| (SchemaType::Avro, it.as_bytes()));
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
            assert!(
                check(Undefined, versions).is_ok() && check(AlwaysCompatible, versions).is_ok()
            );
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
            r#"{"name":"a","type":"int","default":"x"}"#,
            r#"{"name":"a","type":"R","default":{}}"#,
            r#"{"name":"a","type":{"type":"record","name":"S","fields":[{"name":"s","type":"S"}]},"default":{"s":{}}}"#,
        ] {
            let error = check(Strategy::Full, &[field]).unwrap_err();
            assert!(error.contains("is not valid"), "{field}: {error}");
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
        let padding = " ".repeat(DEFINITION_BYTES_MAX);
        assert!(
            check(Strategy::Full, &[&padding])
                .unwrap_err()
                .contains("exceeds")
        );
        assert_eq!(check(Strategy::Undefined, &[&padding]), Ok(()));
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
