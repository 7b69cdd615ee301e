//! Checks that the default of each field is a value of its type.

use std::collections::BTreeMap;

use apache_avro::Schema;
use apache_avro::schema::RecordField;
use apache_avro::types::Value as AvroValue;
use serde_json::Value;

use super::budget::Budget;
use super::simplify::{BYTES_PER_STEP, DEFAULT_KEY};

pub(super) fn default_of(field: &RecordField) -> Option<&Value> {
    field.custom_attributes.get(DEFAULT_KEY)
}

pub(super) fn check_defaults(schema: &Schema, budget: &mut Budget) -> Result<(), String> {
    let complete = BTreeMap::new();
    Checker { complete, budget }.check(schema)
}

struct Checker<'a> {
    /// The named types whose definitions have ended, by their full names. A default can only use
    /// these, so it cannot depend on itself.
    complete: BTreeMap<&'a str, &'a Schema>,
    budget: &'a mut Budget,
}

impl<'a> Checker<'a> {
    /// Visits the types in the order of their definitions.
    fn check(&mut self, schema: &'a Schema) -> Result<(), String> {
        match schema {
            Schema::Ref { .. } => return Ok(()),
            Schema::Array(array) => self.check(&array.items)?,
            Schema::Map(map) => self.check(&map.types)?,
            Schema::Union(union) => union.variants().iter().try_for_each(|it| self.check(it))?,
            Schema::Record(record) => {
                for field in &record.fields {
                    self.check(&field.schema)?;
                    if let Some(default) = default_of(field)
                        && !self.accepts(&field.schema, default)?
                    {
                        return Err(format!(
                            "the default of field {} in {} is not a value of its type",
                            field.name, record.name
                        ));
                    }
                }
            }
            _ => {}
        }
        self.complete
            .extend(schema.name().map(|name| (name.as_ref(), schema)));
        Ok(())
    }

    /// Returns whether `value` is of the type. Fails only if the budget runs out.
    fn accepts(&mut self, schema: &'a Schema, value: &Value) -> Result<bool, String> {
        self.budget.spend(1)?;
        match (schema, value) {
            (Schema::Ref { name }, _) => match self.complete.get::<str>(name.as_ref()) {
                Some(named) => self.accepts(named, value),
                None => Ok(false),
            },
            (Schema::Union(union), _) => {
                for branch in union.variants() {
                    if self.accepts(branch, value)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            (Schema::Array(array), Value::Array(items)) => {
                self.accepts_all(items.iter().map(|it| (&*array.items, it)))
            }
            (Schema::Map(map), Value::Object(entries)) => {
                self.accepts_all(entries.values().map(|it| (&*map.types, it)))
            }
            (Schema::Record(record), Value::Object(entries)) => {
                self.budget.spend(record.fields.len())?;
                // A field that is left out needs a default, which has already been checked.
                let is_set = |it: &RecordField| entries.contains_key(&it.name);
                let fields = record.fields.iter();
                let given =
                    (fields.clone()).filter_map(|it| Some((&it.schema, entries.get(&it.name)?)));
                Ok(fields
                    .clone()
                    .all(|it| is_set(it) || default_of(it).is_some())
                    && self.accepts_all(given)?)
            }
            (Schema::Enum(it), Value::String(symbol)) => {
                self.budget.spend(it.symbols.len())?;
                Ok(it.default.is_some() || it.symbols.contains(symbol))
            }
            (Schema::Bytes, Value::Array(items)) => {
                self.budget.spend(items.len())?;
                Ok((items.iter()).all(|it| it.as_u64().is_some_and(|byte| byte <= 255)))
            }
            (Schema::Array(_) | Schema::Map(_) | Schema::Record(_) | Schema::Enum(_), _)
            | (_, Value::Array(_) | Value::Object(_)) => Ok(false),
            (leaf, scalar) => {
                // The library converts a string character by character, which is slower than a copy.
                let bytes = scalar.as_str().map_or(0, str::len);
                self.budget.spend(1 + 8 * bytes / BYTES_PER_STEP)?;
                let value = AvroValue::try_from(scalar.clone());
                Ok(value.and_then(|it| it.resolve(leaf)).is_ok())
            }
        }
    }

    fn accepts_all<'v>(
        &mut self,
        pairs: impl Iterator<Item = (&'a Schema, &'v Value)>,
    ) -> Result<bool, String> {
        for (schema, value) in pairs {
            if !self.accepts(schema, value)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
