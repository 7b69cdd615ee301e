//! Uploading and deleting schemas.

use pelton_testkit::{Client, Server};
use pelton_wire::commands::{Producer, SubType, Subscribe};
use pelton_wire::{Schema, SchemaType};
use serde_json::{Value, json};

use super::fixture::{Fixture, NAMESPACE};

const PATH: &str = "/admin/v2/schemas/public/default/t/schema";

fn schema(schema_type: SchemaType) -> Option<Schema<'static>> {
    Some(Schema {
        schema_type,
        ..Schema::default()
    })
}

fn produce(client: &mut Client, topic: &str, schema_type: SchemaType) -> Result<(), String> {
    client.send(Producer {
        topic,
        schema: schema(schema_type),
        ..Producer::default()
    });
    client.response(0)
}

fn upload(kind: &str, definition: &str) -> String {
    format!(
        "POST {PATH} {}",
        json!({ "type": kind, "schema": definition, "properties": { "k": "v" } })
    )
}

#[test]
fn by_default_a_schema_may_change_only_in_ways_that_old_and_new_readers_follow() {
    let it = Fixture::start();
    let strategy = format!("{NAMESPACE}/schemaCompatibilityStrategy");
    assert_eq!(it.get(&strategy), "UNDEFINED");
    assert_eq!(it.get(&format!("{strategy}?applied=true")), "FULL");
    it.expect(200, &upload("AVRO", &record("a")));
    let as_string = record("a").replace("int", "string");
    for changed in [&as_string, &record(""), &record("ab")] {
        let reason = it.expect(409, &upload("AVRO", changed)).to_string();
        assert!(reason.contains("schemaCompatibilityStrategy"), "{reason}");
    }
    let schema = Some(Schema {
        schema_type: SchemaType::Avro,
        schema_data: as_string.as_bytes(),
        ..Schema::default()
    });
    let mut client = it.client();
    client.send(Producer {
        topic: "t",
        schema,
        ..Producer::default()
    });
    for result in [client.response(0), subscribe(&it, "t", schema)] {
        let error = result.unwrap_err();
        assert!(error.starts_with("IncompatibleSchema"), "{error}");
    }
    it.expect(200, &upload("AVRO", &record("ac")));
    assert_eq!(it.get(PATH)["version"], 1);
}

#[test]
fn upload_and_deletion_take_effect() {
    let it = Fixture::start();
    it.run(&format!(
        r#"PUT {NAMESPACE}/schemaCompatibilityStrategy "BACKWARD""#
    ));
    for (version, definition) in [(0, r#""int""#), (1, r#""long""#), (0, r#""int""#)] {
        assert_eq!(
            it.expect(200, &upload("AVRO", definition))["version"]["version"],
            version
        );
    }
    it.expect(409, &upload("STRING", ""));
    it.expect(412, &upload("AVRO", "{"));
    it.expect(412, &upload("YAML", ""));
    assert_eq!(it.get(PATH)["properties"]["k"], "v");
    let error = produce(&mut it.client(), "t", SchemaType::String).unwrap_err();
    assert!(error.contains("IncompatibleSchema"), "{error}");
    assert_eq!(it.expect(200, &format!("DELETE {PATH}"))["version"], 1);

    let it = it.restart(&[]);
    it.expect(404, &format!("GET {PATH}"));
    produce(&mut it.client(), "t", SchemaType::String).unwrap();
    // Stored messages still name the old versions.
    assert_eq!(it.get(&format!("{PATH}/0"))["data"], r#""int""#);
    it.expect(200, &format!("DELETE {PATH}?force=true"));
    let pair = r#"{"key":"","value":{"type":"int"}}"#;
    it.expect(200, &upload("KEY_VALUE", pair));
    assert_eq!(it.get(&format!("{PATH}/0"))["data"], pair);
}

#[test]
fn a_strategy_applies_from_when_it_is_set() {
    let it = Fixture::start();
    let set = |strategy| {
        it.run(&format!(
            r#"PUT {NAMESPACE}/schemaCompatibilityStrategy "{strategy}""#
        ))
    };
    let version =
        |kind, definition| it.expect(200, &upload(kind, definition))["version"]["version"].take();
    assert_eq!(version("AVRO", r#"{"type":"int"}"#), 0);
    set("ALWAYS_INCOMPATIBLE");
    it.expect(409, &upload("AVRO", r#""long""#));
    assert_eq!(version("AVRO", r#"{ "type": "int" }"#), 0);
    set("ALWAYS_COMPATIBLE");
    assert_eq!(version("PROTOBUF_NATIVE", "{}"), 1);
    for strategy in ["FULL", "UNDEFINED"] {
        set(strategy);
        let reason = it.expect(409, &upload("PROTOBUF_NATIVE", "[]")).to_string();
        assert!(reason.contains("cannot be checked"), "{reason}");
        it.expect(409, &upload("STRING", ""));
    }
}

#[test]
fn a_schema_is_deleted_with_its_topic() {
    let it = Fixture::start();
    produce(&mut it.client(), "t", SchemaType::String).unwrap();
    it.run("DELETE t?force=true&deleteSchema=false");
    assert_eq!(it.get(PATH)["type"], "STRING");
    it.run("PUT t");
    it.run("DELETE t");
    it.expect(404, &format!("GET {PATH}"));
    it.run("PUT t/partitions 2");
    produce(&mut it.client(), "t-partition-0", SchemaType::Int32).unwrap();
    it.run("DELETE t-partition-0?force=true");
    assert_eq!(it.get(PATH)["type"], "INT32");
    it.run("DELETE t/partitions");
    it.restart(&[]).expect(404, &format!("GET {PATH}"));
}

#[test]
fn a_consume_only_role_cannot_set_a_schema() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let users = dir.path().join("users");
    let hash = bcrypt::hash("secret", 4).unwrap();
    std::fs::write(&users, format!("consume:{hash}\nproduce:{hash}\n")).unwrap();
    let flags = [
        "--data",
        data.to_str().unwrap(),
        "--password-file",
        users.to_str().unwrap(),
        "--superuser-roles=produce",
    ];
    Server::start(&flags[..2]).post(
        "/admin/v2/namespaces/public/default/permissions/consume",
        r#"["consume"]"#,
    );
    let server = Server::start(&flags);
    let [mut consumer, mut producer] = ["consume:secret", "produce:secret"].map(|credentials| {
        let mut client = Client::raw(&server);
        client.send(pelton_wire::commands::Connect {
            protocol_version: Some(20),
            auth_method_name: Some("basic"),
            auth_data: Some(pelton_wire::Secret(credentials.as_bytes())),
            ..Default::default()
        });
        client.expect("CONNECTED", |it| {
            matches!(it, pelton_wire::Command::Connected(_)).then_some(())
        });
        client
    });
    let mut subscribe = |consumer_id| {
        consumer.send(Subscribe {
            topic: "t",
            subscription: "s",
            sub_type: SubType::Shared,
            consumer_id,
            schema: schema(SchemaType::Int32),
            ..Subscribe::default()
        });
        consumer.response(0)
    };
    subscribe(1).unwrap();
    produce(&mut producer, "t", SchemaType::String).unwrap();
    assert!(subscribe(2).unwrap_err().contains("IncompatibleSchema"));
}

/// Returns an Avro record of integers. The field `c` has a default.
fn record(fields: &str) -> String {
    let field = |name: char| match name {
        'c' => json!({ "name": "c", "type": "int", "default": 0 }),
        _ => json!({ "name": name, "type": "int" }),
    };
    let fields = Vec::from_iter(fields.chars().map(field));
    json!({ "type": "record", "name": "R", "fields": fields }).to_string()
}

fn subscribe(it: &Fixture, topic: &str, schema: Option<Schema<'_>>) -> Result<(), String> {
    let mut client = it.client();
    client.send(Subscribe {
        topic,
        subscription: "s",
        sub_type: SubType::Shared,
        schema,
        ..Subscribe::default()
    });
    client.response(0)
}

#[test]
fn the_schema_of_a_consumer_is_checked_but_not_registered() {
    let it = Fixture::start();
    let set = |strategy| {
        it.run(&format!(
            r#"PUT {NAMESPACE}/schemaCompatibilityStrategy "{strategy}""#
        ))
    };
    let attach = |is_producer: bool, fields: &str| {
        let definition = record(fields);
        let schema = Some(Schema {
            schema_type: SchemaType::Avro,
            schema_data: definition.as_bytes(),
            ..Schema::default()
        });
        if !is_producer {
            return subscribe(&it, "t", schema);
        }
        let mut client = it.client();
        client.send(Producer {
            topic: "t",
            schema,
            ..Producer::default()
        });
        client.response(0)
    };
    let producer = |fields| attach(true, fields);
    let consumer = |fields| attach(false, fields);
    set("BACKWARD");
    producer("ab").unwrap();
    consumer("a").unwrap();
    assert_eq!(it.get(PATH)["data"], record("ab"));
    producer("abc").unwrap();
    assert_eq!(it.get(PATH)["version"], 1);
    // A consumer only reads, whichever way the schema may change.
    for strategy in ["FORWARD", "FULL_TRANSITIVE", "BACKWARD"] {
        set(strategy);
        consumer("a").unwrap();
        let error = consumer("abd").unwrap_err();
        assert!(
            error.starts_with("IncompatibleSchema") && error.contains(strategy),
            "{error}"
        );
    }
    // Having been the topic's schema does not make it able to read the current one.
    producer("a").unwrap();
    assert!(
        consumer("ab")
            .unwrap_err()
            .contains("cannot read data of version 2")
    );
    set("ALWAYS_COMPATIBLE");
    subscribe(&it, "t", schema(SchemaType::Int32)).unwrap();
    assert_eq!(it.get(PATH)["data"], record("a"));
}

#[test]
fn a_consumer_sets_the_first_schema_only_of_an_unused_topic() {
    let it = Fixture::start();
    let path = |topic| format!("GET /admin/v2/schemas/public/default/{topic}/schema");
    let int32 = |topic| subscribe(&it, topic, schema(SchemaType::Int32));
    it.run("PUT p/partitions 2");
    for topic in ["t", "p-partition-1"] {
        it.subscribe(topic);
        it.publish(topic, 1);
    }
    let mut attached = it.client();
    attached.produce("u", 1, "raw").unwrap();
    for (topic, parent) in [("t", "t"), ("p-partition-0", "p"), ("u", "u")] {
        let error = int32(topic).unwrap_err();
        assert!(
            error.starts_with("IncompatibleSchema") && error.contains("without a schema"),
            "{error}"
        );
        it.expect(404, &path(parent));
    }
    produce(&mut it.client(), "t", SchemaType::String).unwrap();
    int32("unused").unwrap();
    assert_eq!(it.expect(200, &path("unused"))["type"], "INT32");
    it.run(&format!(
        r#"PUT {NAMESPACE}/schemaCompatibilityStrategy "ALWAYS_COMPATIBLE""#
    ));
    int32("u").unwrap();
    it.expect(404, &path("u"));
}

#[test]
fn primitive_types_have_pulsars_names() {
    let it = Fixture::start();
    let names = "STRING BOOLEAN INT8 INT16 INT32 INT64 FLOAT DOUBLE DATE TIME TIMESTAMP INSTANT \
                 LOCAL_DATE LOCAL_TIME LOCAL_DATE_TIME NONE";
    let same = names.split(' ').map(|name| (name, name));
    for (given, shown) in same.chain([("BOOL", "BOOLEAN"), ("BYTES", "NONE")]) {
        it.run("PUT t");
        it.expect(200, &upload(given, ""));
        assert_eq!(it.get(PATH)["type"], shown);
        it.run("DELETE t");
        assert_eq!(it.expect(200, &format!("DELETE {PATH}"))["version"], -1);
    }
}

fn named(name: &str, fields: &Value) -> Value {
    json!({ "type": "record", "name": name, "fields": fields })
}

#[test]
fn records_may_have_javas_names_and_may_be_renamed() {
    let it = Fixture::start();
    let order = |outer: &str, inner: &str, leaf: &str| {
        let color = json!({ "type": "enum", "name": "x.Tön", "symbols": ["GRÜN"] });
        let part = named(inner, &json!([{ "name": "größe", "type": leaf }]));
        let fields = json!([
            { "name": "this$0", "type": ["null", outer], "default": null },
            { "name": "color", "type": color, "default": "GRÜN" },
            { "name": "part", "type": ["null", part] },
            { "name": "parts", "type": { "type": "array", "items": inner } },
        ]);
        upload("AVRO", &named(outer, &fields).to_string())
    };
    it.expect(200, &order("a.Shop$.Order", "a.Shop$Stück", "int"));
    it.expect(200, &order("b.Purchase", "b.Item", "int"));
    assert_eq!(it.get(PATH)["version"], 1);
    it.expect(409, &order("c.Sale", "c.Thing", "long"));
    it.expect(409, &order("c.Sale", "c.Th-ing", "int"));
}

#[test]
fn a_comparison_of_too_many_pairs_of_types_is_refused() {
    let it = Fixture::start();
    let union = |prefix: &str| {
        let records = (0..700).map(|n| named(&format!("{prefix}{n}"), &json!([])));
        upload("AVRO", &Value::from_iter(records).to_string())
    };
    it.expect(200, &union("A"));
    let reason = it.expect(409, &union("B")).to_string();
    assert!(reason.contains("1000000 steps"), "{reason}");
}

/// A record as releases without schema timestamps stored it.
fn old_record(definition: &Value) -> (&'static str, String) {
    let data = definition.to_string().into_bytes();
    let kind = SchemaType::Avro as i32;
    let record = json!({ "name": "t", "type_number": kind, "data": data, "properties": [] });
    (
        "schema/persistent://public/default/t\n00000000",
        record.to_string(),
    )
}

#[test]
fn a_version_keeps_the_time_of_its_registration() {
    let (key, record) = old_record(&json!("int"));
    let it = Fixture::start().restart(&[(key, &record)]);
    it.run(&format!(
        r#"PUT {NAMESPACE}/schemaCompatibilityStrategy "BACKWARD""#
    ));
    let before = pelton::threading::Clock::new().wall_ms();
    it.expect(200, &upload("AVRO", r#""long""#));
    let time = it.get(PATH)["timestamp"].as_u64().unwrap();
    assert!(
        (before..=pelton::threading::Clock::new().wall_ms()).contains(&time),
        "{time}"
    );
    let it = it.restart(&[]);
    it.expect(200, &upload("AVRO", r#""long""#));
    let all = &it.get(&format!("{PATH}s"))["getSchemaResponses"];
    assert_eq!([&all[0]["timestamp"], &all[1]["timestamp"]], [0, time]);
}

#[test]
fn a_stored_schema_beyond_the_limits_stays_usable_but_is_not_compared() {
    let fields = (0..1_000).map(|n| json!({ "name": format!("f{n}"), "type": "int" }));
    let mut aliased = named("R", &fields.collect());
    aliased["aliases"] = (0..1_000).map(|n| format!("A{n}")).collect();
    let (key, record) = old_record(&aliased);
    let it = Fixture::start().restart(&[(key, &record)]);
    let same = it.expect(200, &upload("AVRO", &aliased.to_string()));
    assert_eq!(same["version"]["version"], 0);
    let reason = it.expect(409, &upload("AVRO", r#""int""#)).to_string();
    let expected = "too complex to check: parsing a definition exceeds 1000000 steps";
    assert!(reason.contains(expected), "{reason}");
}

#[test]
fn each_side_of_a_key_value_schema_evolves() {
    let it = Fixture::start();
    for (key_type, fields, status) in [
        ("STRING", "a", 200),
        ("INT32", "ac", 409),
        ("STRING", "ab", 409),
        ("STRING", "ac", 200),
    ] {
        let body = json!({
            "type": "KEY_VALUE",
            "schema": json!({ "key": "", "value": record(fields) }).to_string(),
            "properties": { "key.schema.type": key_type, "value.schema.type": "AVRO" },
        });
        it.expect(status, &format!("POST {PATH} {body}"));
    }
    assert_eq!(it.get(PATH)["version"], 1);
}

#[test]
fn the_routes_reach_a_non_persistent_topic_unless_a_persistent_one_has_its_name() {
    let (it, topic) = (Fixture::start(), "non-persistent://public/default/t");
    produce(&mut it.client(), topic, SchemaType::String).unwrap();
    assert_eq!(it.get(PATH)["type"], "STRING");
    it.expect(200, &format!("DELETE {PATH}?force=true"));
    assert_eq!(it.get(&format!("{PATH}/0"))["type"], "STRING");
    let it = it.restart(&[]);
    it.expect(200, &upload("INT32", ""));
    let error = produce(&mut it.client(), topic, SchemaType::String).unwrap_err();
    assert!(error.contains("IncompatibleSchema"), "{error}");
    produce(&mut it.client(), "t", SchemaType::Bool).unwrap();
    assert_eq!(it.get(PATH)["type"], "BOOLEAN");
}

#[test]
fn the_string_schemas_of_python_and_java_are_compatible() {
    let it = Fixture::start();
    it.expect(200, &upload("STRING", "null"));
    produce(&mut it.client(), "t", SchemaType::String).unwrap();
    it.expect(409, &upload("INT32", "null"));
}
