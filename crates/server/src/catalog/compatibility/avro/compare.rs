//! Decides whether one schema can read the data of another.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use apache_avro::Schema;
use apache_avro::schema::{InnerDecimalSchema, RecordField, RecordSchema, ResolvedSchema};
use serde_json::Value;

use super::budget::Budget;
use super::defaults::Defaults;
use super::parse::{Parsed, shorten};
use super::simplify::ALIASES_KEY;

/// Checks that `reader` can read all data of `writer`. Records match by their fields, whatever their
/// names. The library's own check insists on names, and follows neither references nor aliases.
pub(in crate::catalog::compatibility) fn can_read(
    reader: &Parsed,
    writer: &Parsed,
    budget: &mut Budget,
) -> Result<(), String> {
    budget.begin("the comparison");
    budget.spend(reader.size + writer.size)?;
    let (defaults, reader, writer) = (&reader.defaults, &reader.schema, &writer.schema);
    let [readers, writers] = [reader, writer].map(|it| ResolvedSchema::new(it).map_err(shorten));
    let mut comparison = Comparison {
        readers: readers?,
        writers: writers?,
        defaults,
        pending: vec![(reader, writer, "")],
        budget,
    };
    let mut seen = BTreeSet::new();
    while let Some((reader, writer, field)) = comparison.pending.pop() {
        let reader = resolve(reader, &comparison.readers);
        let writer = resolve(writer, &comparison.writers);
        if seen.insert((ptr::from_ref(reader), ptr::from_ref(writer))) {
            comparison
                .compare(reader, writer, field)
                .map_err(|cause| match field {
                    "" => shorten(cause),
                    _ => shorten(format!("in field {field}, {cause}")),
                })?;
        }
    }
    Ok(())
}

struct Comparison<'a> {
    readers: ResolvedSchema<'a>,
    writers: ResolvedSchema<'a>,
    /// Those of the reader.
    defaults: &'a Defaults,
    /// The reader's and the writer's type of a field. References can nest too deeply for recursion.
    pending: Vec<(&'a Schema, &'a Schema, &'a str)>,
    budget: &'a mut Budget,
}

impl<'a> Comparison<'a> {
    fn compare(
        &mut self,
        reader: &'a Schema,
        writer: &'a Schema,
        field: &'a str,
    ) -> Result<(), String> {
        self.budget.spend(width(reader) + width(writer))?;
        match (reader, writer) {
            (_, Schema::Union(union)) => {
                self.pending
                    .extend(union.variants().iter().map(|it| (reader, it, field)));
            }
            (Schema::Union(union), _) => {
                let branch = self.branch_for(writer, union.variants())?;
                self.pending.push((branch, writer, field));
            }
            (Schema::Array(new), Schema::Array(old)) => {
                self.pending.push((&*new.items, &*old.items, field))
            }
            (Schema::Map(new), Schema::Map(old)) => {
                self.pending.push((&*new.types, &*old.types, field))
            }
            (Schema::Record(new), Schema::Record(old)) => {
                for (it, source) in sources(new, old) {
                    match source {
                        Some(source) => self.pending.push((&it.schema, source, it.name.as_str())),
                        None if self.defaults.has(it) => {}
                        None => {
                            return Err(format!("field {} is missing and has no default", it.name));
                        }
                    }
                }
            }
            _ if fits(reader, writer, self.defaults) => {}
            _ => return Err("the types differ, or an enum lacks a symbol".to_owned()),
        }
        Ok(())
    }

    /// Returns the branch of the writer's name, or else the first that fits. A branch whose alias is
    /// that name comes first.
    fn branch_for(
        &mut self,
        writer: &Schema,
        branches: &'a [Schema],
    ) -> Result<&'a Schema, String> {
        let name = writer.name();
        if let Some(named) = branches
            .iter()
            .find(|it| name.is_some() && it.name() == name)
        {
            return Ok(named);
        }
        let mut branches = Vec::from_iter(branches.iter().map(|it| resolve(it, &self.readers)));
        self.budget
            .spend(branches.iter().map(|it| width(it) + width(writer)).sum())?;
        // A type may only have moved to another namespace.
        branches.sort_by_cached_key(|it| !has_name_of(it, writer));
        let found = (branches.into_iter()).find(|it| fits(it, writer, self.defaults));
        found.ok_or_else(|| "a union lacks a branch".to_owned())
    }
}

fn resolve<'a>(schema: &'a Schema, names: &ResolvedSchema<'a>) -> &'a Schema {
    match schema {
        Schema::Ref { name } => names.get_names().get(name).copied().unwrap_or(schema),
        _ => schema,
    }
}

/// Returns the steps that it takes to visit the parts of a type.
fn width(schema: &Schema) -> usize {
    // A name is hashed to follow a reference, and compared with each alias.
    let name = schema.name().map_or("", |it| it.as_ref());
    1 + name.len() / 16
        + alias_values(schema.custom_attributes()).len()
        + match schema {
            Schema::Record(it) => it
                .fields
                .iter()
                .map(|it| 1 + alias_values(Some(&it.custom_attributes)).len())
                .sum(),
            Schema::Union(it) => it.variants().len(),
            Schema::Enum(it) => it.symbols.len(),
            _ => 0,
        }
}

fn aliases(attributes: Option<&BTreeMap<String, Value>>) -> impl Iterator<Item = &str> {
    alias_values(attributes).iter().filter_map(Value::as_str)
}

/// Includes the values that are not strings, because a search has to visit those too.
fn alias_values(attributes: Option<&BTreeMap<String, Value>>) -> &[Value] {
    let aliases = attributes.and_then(|it| it.get(ALIASES_KEY)?.as_array());
    aliases.map_or(&[], Vec::as_slice)
}

/// Returns whether the reader's name, or one of its aliases, is the writer's. Namespaces do not count.
fn has_name_of(reader: &Schema, writer: &Schema) -> bool {
    let [own, wanted] = [reader, writer].map(|it| it.name().map(|it| it.name()));
    let mut aliases = aliases(reader.custom_attributes());
    own == wanted || aliases.any(|it| it.rsplit('.').next() == wanted)
}

/// Pairs each field of the reader with the type of the writer's field from which it is read. The reader's
/// aliases rename the writer's fields first, so a field that one has taken no longer has its old name.
fn sources<'a>(
    reader: &'a RecordSchema,
    writer: &'a RecordSchema,
) -> impl Iterator<Item = (&'a RecordField, Option<&'a Schema>)> {
    let renames = |field: &'a RecordField| {
        aliases(Some(&field.custom_attributes)).map(|it| (it, &*field.name))
    };
    let renamed = BTreeMap::from_iter(reader.fields.iter().flat_map(renames));
    let name_of = |field: &'a RecordField| renamed.get(&*field.name).map_or(&*field.name, |it| *it);
    let types = BTreeMap::from_iter(writer.fields.iter().map(|it| (name_of(it), &it.schema)));
    (reader.fields.iter()).map(move |it| (it, types.get(&*it.name).copied()))
}

/// Compares two types without those nested in them, except for the primitive fields of records.
fn fits(reader: &Schema, writer: &Schema, defaults: &Defaults) -> bool {
    use Schema::{Array, Decimal, Enum, Map, Record};
    match (reader, writer) {
        (Record(new), Record(old)) => sources(new, old).all(|(it, source)| match source {
            Some(source) => promotes(&it.schema, source).unwrap_or(true),
            None => defaults.has(it),
        }),
        (Enum(new), Enum(old)) => {
            let has_all_symbols = || {
                let known = BTreeSet::from_iter(&new.symbols);
                old.symbols.iter().all(|it| known.contains(it))
            };
            has_name_of(reader, writer) && (new.default.is_some() || has_all_symbols())
        }
        (Array(_), Array(_)) | (Map(_), Map(_)) => true,
        (Decimal(new), Decimal(old))
            if (new.precision, new.scale) != (old.precision, old.scale) =>
        {
            false
        }
        _ => match fixed_size(reader).zip(fixed_size(writer)) {
            Some((new, old)) => new == old && has_name_of(reader, writer),
            None => promotes(reader, writer).unwrap_or(false),
        },
    }
}

fn fixed_size(schema: &Schema) -> Option<usize> {
    match schema {
        Schema::Fixed(fixed) => Some(fixed.size),
        Schema::Decimal(decimal) => match &decimal.inner {
            InnerDecimalSchema::Fixed(fixed) => Some(fixed.size),
            InnerDecimalSchema::Bytes => None,
        },
        _ => None,
    }
}

/// Returns whether the reader's type is the writer's or one that it can be promoted to, if both are
/// primitive.
fn promotes(reader: &Schema, writer: &Schema) -> Option<bool> {
    // A family of types, and the rank within it.
    let class = |schema: &Schema| match schema {
        Schema::Null => Some(("null", 0)),
        Schema::Boolean => Some(("boolean", 0)),
        Schema::Int => Some(("number", 0)),
        Schema::Long => Some(("number", 1)),
        Schema::Float => Some(("number", 2)),
        Schema::Double => Some(("number", 3)),
        Schema::Bytes | Schema::String => Some(("bytes", 0)),
        Schema::Decimal(_) if fixed_size(schema).is_none() => Some(("bytes", 0)),
        _ => None,
    };
    let (new, old) = class(reader).zip(class(writer))?;
    Some(new.0 == old.0 && new.1 >= old.1)
}
