//! The rules of resolution, and definitions that are small but would take the library a long time.

use serde_json::{Value, json};

use super::budget::Budget;
use super::compare::can_read;
use super::parse::{Parsed, parse};

fn parsed(definition: &Value) -> Result<Parsed, String> {
    parse(definition.to_string().as_bytes(), &mut Budget::default())
}

fn refusal(definition: &Value) -> String {
    parsed(definition).err().expect("it is refused")
}

fn reads(reader: &Value, writer: &Value) -> Result<(), String> {
    can_read(&parsed(reader)?, &parsed(writer)?, &mut Budget::default())
}

fn record(name: &str, fields: impl IntoIterator<Item = Value>) -> Value {
    json!({ "type": "record", "name": name, "fields": Value::from_iter(fields) })
}

fn field(name: &str, kind: impl Into<Value>) -> Value {
    json!({ "name": name, "type": kind.into() })
}

fn optional(name: &str, kind: impl Into<Value>, default: Value) -> Value {
    json!({ "name": name, "type": kind.into(), "default": default })
}

fn numbered(prefix: &str, count: usize) -> impl Iterator<Item = String> {
    (0..count).map(move |n| format!("{prefix}{n}"))
}

#[test]
fn schemas_resolve_as_in_java() {
    let cases = include_str!("resolutions.txt").lines();
    for case in cases.filter(|it| !it.starts_with('#')) {
        let [verdict, name, reader, writer] = Vec::from_iter(case.split('|'))[..] else {
            panic!("{case}");
        };
        let [reader, writer] = [reader, writer].map(|fields| {
            record(
                "R",
                serde_json::from_str::<Vec<Value>>(&format!("[{fields}]")).unwrap(),
            )
        });
        assert_eq!(
            (parsed(&reader).err(), parsed(&writer).err()),
            (None, None),
            "{name}"
        );
        let result = reads(&reader, &writer);
        assert_eq!(result.is_ok(), verdict == "reads", "{name}: {result:?}");
    }
}

#[test]
fn nested_defaults_are_not_expanded() {
    // The complete default of the outermost record has 2^30 values.
    let nested = (1..=30).fold(record("R0", []), |inner, level| {
        let again = optional("b", format!("R{}", level - 1), json!({}));
        record(
            &format!("R{level}"),
            [optional("a", inner, json!({})), again],
        )
    });
    let uses = numbered("f", 100).map(|it| optional(&it, "R30", json!({})));
    let mut all = record("All", [field("first", nested)].into_iter().chain(uses));
    assert_eq!(reads(&all, &all), Ok(()));
    all["fields"][100]["default"] = json!({ "a": { "b": 1 } });
    let first = record("All", [all["fields"][0].clone()]);
    let expected = "field f99 is missing and has no default";
    assert_eq!(reads(&all, &first).unwrap_err(), expected);
}

#[test]
fn a_long_chain_of_defaults_fits_the_stack() {
    let links = (1..1_500).map(|n| {
        let previous = optional("p", json!([format!("R{}", n - 1), "null"]), json!({}));
        record(&format!("R{n}"), [previous])
    });
    let chain = Value::from_iter([record("R0", [])].into_iter().chain(links));
    assert_eq!(parsed(&chain).err(), None);
}

#[test]
fn a_default_of_another_type_counts_as_none() {
    let point = record("P", [field("x", "int"), optional("y", "int", json!(0))]);
    let colour = json!({ "type": "enum", "name": "C", "symbols": ["RED"] });
    let pair = json!({ "type": "fixed", "name": "F", "size": 2 });
    let date = json!({ "type": "int", "logicalType": "date" });
    let list = json!({ "type": "array", "items": "long" });
    let map = json!({ "type": "map", "values": ["null", "boolean"] });
    for (kind, valid, invalid) in [
        (json!("int"), json!(1), json!(1_u64 << 40)),
        (json!("double"), json!("NaN"), json!("one")),
        (json!("string"), json!(""), json!([])),
        (json!("bytes"), json!([255]), json!([256])),
        (json!(["null", "string"]), json!("a"), json!(1)),
        (point.clone(), json!({ "x": 1 }), json!({ "y": 1 })),
        (point, json!({ "x": 1, "y": 2 }), json!({ "x": 1, "y": "" })),
        (colour, json!("RED"), json!("BLUE")),
        (pair, json!("ab"), json!("abc")),
        (date, json!(1), json!("today")),
        (list, json!([1, 2]), json!([1, "2"])),
        (map, json!({ "a": true, "b": null }), json!({ "a": 1 })),
    ] {
        let with = |default| record("R", [optional("a", kind.clone(), default)]);
        let (valid, invalid, empty) = (with(valid), with(invalid), record("R", []));
        assert_eq!(reads(&valid, &empty), Ok(()), "{kind}");
        assert_eq!(reads(&invalid, &valid), Ok(()), "{kind}");
        let expected = "field a is missing and has no default";
        assert_eq!(reads(&invalid, &empty).unwrap_err(), expected, "{kind}");
    }
}

#[test]
fn definitions_that_multiply_the_work_of_parsing_are_refused() {
    let ints = |count| numbered("f", count).map(|it| field(&it, "int"));
    let mut aliased = record("R", ints(3_000));
    aliased["aliases"] = numbered("A", 10_000).collect();

    let mut qualified = record("R", numbered("f", 5_000).map(|it| field(&it, "R")));
    qualified["namespace"] = "n".repeat(1_000).into();

    let wrap = |inner, _| json!({ "type": inner, "logicalType": "decimal" });
    let wrapped = (0..100).fold(record("R", ints(5_000)), wrap);

    // Both branches match at each level, until the innermost value fails.
    let inner = record("B", [field("next", json!(["A", "B"]))]);
    let outer = record("A", [field("next", json!(["A", inner]))]);
    let default = (0..60).fold(json!(1), |inner, _| json!({ "next": inner }));
    let ambiguous = record("R", [optional("a", outer, default)]);

    for definition in [aliased, qualified, wrapped, ambiguous] {
        assert_eq!(
            refusal(&definition),
            "parsing a definition exceeds 1000000 steps"
        );
    }
    let long = record(&"n".repeat(1_025), []);
    assert_eq!(refusal(&long), "a name exceeds 1024 bytes");
    let copy = record(
        "R",
        [
            field("a", record("enum", [])),
            field("b", json!({ "type": "enum" })),
        ],
    );
    assert_eq!(refusal(&copy), r#"a type lacks "symbols""#);
}

#[test]
fn large_enums_and_records_are_compared() {
    let symbols = |count| json!({ "type": "enum", "name": "E", "symbols": Value::from_iter(numbered("S", count)) });
    assert_eq!(reads(&symbols(25_000), &symbols(24_999)), Ok(()));
    assert!(reads(&symbols(24_999), &symbols(25_000)).is_err());
    let mut lenient = symbols(1);
    lenient["default"] = "S0".into();
    assert_eq!(reads(&lenient, &symbols(2)), Ok(()));

    // Only the reader's aliases count.
    let renamed = |it| json!({ "name": format!("new_{it}"), "aliases": [it], "type": "int" });
    let new = record("R", numbered("f", 4_000).map(renamed));
    let old = record("R", numbered("f", 4_000).map(|it| field(&it, "int")));
    assert_eq!(reads(&new, &old), Ok(()));
    assert_eq!(
        reads(&old, &new).unwrap_err(),
        "field f0 is missing and has no default"
    );
}

#[test]
fn aliases_that_are_not_strings_count_against_the_budget() {
    let named = |name: String| json!({ "type": "enum", "name": name, "symbols": ["S"] });
    let mut reader = named("E".to_owned());
    reader["aliases"] = vec![0; 20_000].into();
    let writer = Value::from_iter(numbered("n", 1_000).map(|it| named(format!("{it}.E"))));
    assert_eq!(reads(&named("E".to_owned()), &writer), Ok(()));
    let error = reads(&reader, &writer).unwrap_err();
    assert!(error.ends_with("steps"), "{error}");
}
