//! The policies on what clients may do with a topic's schema.

use pelton_wire::commands::{Command, GetOrCreateSchema, Producer, Subscribe};
use pelton_wire::{Schema, SchemaType, ServerError};

use super::fixture::{Fixture, NAMESPACE};
use super::limits::refused;

const UPLOAD: &str = r#"POST /admin/v2/schemas/public/default/p/schema {"type":"STRING"}"#;
const PARTITION: &str = "p-partition-1";

/// Opens a producer, and checks that one that is open already would get the same answer.
fn produce(it: &Fixture, topic: &str, schema_type: SchemaType) -> Result<(), String> {
    let (mut client, schema) = (
        it.client(),
        Schema {
            schema_type,
            ..Schema::default()
        },
    );
    client.send(Producer {
        topic,
        schema: Some(schema),
        ..Producer::default()
    });
    let result = client.response(0);
    client.send(GetOrCreateSchema {
        topic,
        schema,
        ..GetOrCreateSchema::default()
    });
    let code = client.expect("a version", |command| match command {
        Command::GetOrCreateSchemaResponse(response) => Some(response.error_code),
        _ => None,
    });
    assert_eq!(
        code,
        result.is_err().then_some(ServerError::IncompatibleSchema)
    );
    result
}

fn subscribe(it: &Fixture) -> Result<(), String> {
    let mut client = it.client();
    let schema = Some(Schema {
        schema_type: SchemaType::String,
        ..Schema::default()
    });
    client.send(Subscribe {
        topic: PARTITION,
        subscription: "s",
        schema,
        ..Subscribe::default()
    });
    client.response(0)
}

#[test]
fn enforced_validation_refuses_only_producers_without_a_schema() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.run(&format!("POST {NAMESPACE}/schemaValidationEnforced true"));
    let it = it.restart(&[]);
    assert_eq!(it.get("p/schemaValidationEnforced"), false);
    assert_eq!(it.get("p/schemaValidationEnforced?applied=true"), true);
    for topic in [PARTITION, "non-persistent://public/default/n"] {
        produce(&it, topic, SchemaType::None).unwrap();
        produce(&it, topic, SchemaType::String).unwrap();
        refused(
            produce(&it, topic, SchemaType::None),
            "IncompatibleSchema",
            "schemaValidationEnforced",
        );
        it.subscribe(topic);
    }
    it.run("POST p/schemaValidationEnforced false");
    produce(&it, PARTITION, SchemaType::None).unwrap();
}

#[test]
fn without_auto_update_only_an_upload_adds_a_schema() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    assert_eq!(
        it.get(&format!("{NAMESPACE}/isAllowAutoUpdateSchema")),
        true
    );
    it.run(&format!("POST {NAMESPACE}/isAllowAutoUpdateSchema false"));
    for result in [subscribe(&it), produce(&it, PARTITION, SchemaType::String)] {
        refused(result, "IncompatibleSchema", "auto updating is disabled");
    }
    it.expect(200, UPLOAD);
    subscribe(&it).unwrap();
    produce(&it, PARTITION, SchemaType::String).unwrap();
}

#[test]
fn the_deprecated_strategy_applies_where_the_current_one_is_undefined() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.expect(200, UPLOAD);
    let old = format!("{NAMESPACE}/schemaAutoUpdateCompatibilityStrategy");
    it.expect(412, &format!(r#"PUT {old} "Some""#));
    it.run(&format!(r#"PUT {old} "AlwaysCompatible""#));
    assert_eq!(
        it.get(&format!("{NAMESPACE}/schemaCompatibilityStrategy")),
        "UNDEFINED"
    );
    assert_eq!(
        it.get("p/schemaCompatibilityStrategy?applied=true"),
        "ALWAYS_COMPATIBLE"
    );
    produce(&it, PARTITION, SchemaType::Int32).unwrap();
    it.run(&format!(r#"PUT {old} "AutoUpdateDisabled""#));
    produce(&it, PARTITION, SchemaType::Int64).unwrap_err();
    it.run(r#"PUT p/schemaCompatibilityStrategy "ALWAYS_COMPATIBLE""#);
    produce(&it, PARTITION, SchemaType::Int64).unwrap();
}

#[test]
fn either_route_changes_the_strategy_that_a_document_has_set_by_its_deprecated_key() {
    let it = Fixture::start();
    for (method, change, expected) in [
        ("DELETE", "schemaCompatibilityStrategy", "FULL"),
        (
            "PUT",
            r#"schemaAutoUpdateCompatibilityStrategy "Forward""#,
            "FORWARD",
        ),
    ] {
        let path = format!("{NAMESPACE}-{method}");
        it.run(&format!(
            r#"PUT {path} {{"schema_auto_update_compatibility_strategy":"Backward"}}"#
        ));
        assert_eq!(
            it.get(&format!("{path}/schemaCompatibilityStrategy")),
            "BACKWARD"
        );
        it.run(&format!("{method} {path}/{change}"));
        assert_eq!(
            it.get(&format!("{path}/schemaCompatibilityStrategy?applied=true")),
            expected
        );
    }
}

#[test]
fn unsetting_one_form_of_the_strategy_keeps_the_other() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.expect(200, UPLOAD);
    let [current, old] = [
        "schemaCompatibilityStrategy",
        "schemaAutoUpdateCompatibilityStrategy",
    ];
    for unset in [old, current] {
        it.run(&format!(r#"PUT {NAMESPACE}/{current} "ALWAYS_COMPATIBLE""#));
        it.run(&format!(r#"PUT {NAMESPACE}/{old} "AlwaysCompatible""#));
        it.run(&format!(r#"PUT {NAMESPACE}/{unset} "UNDEFINED""#));
        assert_eq!(
            it.get(&format!("p/{current}?applied=true")),
            "ALWAYS_COMPATIBLE"
        );
        produce(&it, PARTITION, SchemaType::Int32).unwrap();
    }

    let path = format!("{NAMESPACE}-both");
    it.run(&format!(
        r#"PUT {path} {{"schema_auto_update_compatibility_strategy":"Backward","schema_compatibility_strategy":"BACKWARD"}}"#
    ));
    it.run(&format!(r#"PUT {path}/{old} "UNDEFINED""#));
    assert_eq!(
        it.get(&format!("{path}/{current}?applied=true")),
        "BACKWARD"
    );
}

#[test]
fn a_forbidden_subscription_or_a_bytes_schema_locks_no_producer_out() {
    let it = Fixture::start();
    it.run("PUT p/partitions 2");
    it.run("POST p/schemaValidationEnforced true");
    it.run(r#"POST p/autoSubscriptionCreation {"allowAutoSubscriptionCreation":false}"#);
    refused(
        subscribe(&it),
        "SubscriptionNotFound",
        "autoSubscriptionCreation",
    );
    produce(&it, PARTITION, SchemaType::None).unwrap();
    it.expect(200, &UPLOAD.replace("STRING", "BYTES"));
    produce(&it, PARTITION, SchemaType::None).unwrap();
}
