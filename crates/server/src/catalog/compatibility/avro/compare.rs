//! Decides whether one schema can read the data of another.

use std::collections::{BTreeMap, BTreeSet};
use std::{iter, ptr};

use apache_avro::Schema;
use apache_avro::schema::{RecordField, RecordSchema, ResolvedSchema};
use apache_avro::schema_compatibility::{Compatibility, SchemaCompatibility};

use super::budget::Budget;
use super::defaults::default_of;
use super::parse::{Parsed, shorten};

/// Checks that `reader` can read all data of `writer`. Records match by their fields, whatever their
/// names. The library insists on names and follows no references, so it compares only the leaves.
pub(in crate::catalog::compatibility) fn can_read(
    reader: &Parsed,
    writer: &Parsed,
    budget: &mut Budget,
) -> Result<(), String> {
    budget.begin("the comparison");
    budget.spend(reader.size + writer.size)?;
    let (reader, writer) = (&reader.schema, &writer.schema);
    let [readers, writers] = [reader, writer].map(|it| ResolvedSchema::new(it).map_err(shorten));
    let mut comparison = Comparison {
        readers: readers?,
        writers: writers?,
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
                let old = types_by_name(old);
                for it in &new.fields {
                    match source_of(it, &old) {
                        Some(source) => self.pending.push((&it.schema, source, it.name.as_str())),
                        None if default_of(it).is_some() => {}
                        None => {
                            return Err(format!("field {} is missing and has no default", it.name));
                        }
                    }
                }
            }
            _ if fits(reader, writer) => {}
            _ => return Err("the types differ, or an enum lacks a symbol".to_owned()),
        }
        Ok(())
    }

    /// Returns the branch of the writer's name, or else the first that fits.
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
        branches.sort_by_key(|it| it.name().map(|it| it.name()) != name.map(|it| it.name()));
        let found = branches.into_iter().find(|it| fits(it, writer));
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
    // A name is hashed to follow a reference, and the library formats it for each mismatch.
    let name = schema.name().map_or("", |it| it.as_ref());
    1 + name.len() / 16
        + match schema {
            Schema::Record(it) => it.fields.iter().map(|it| 1 + it.aliases.len()).sum(),
            Schema::Union(it) => it.variants().len(),
            Schema::Enum(it) => it.symbols.len(),
            _ => 0,
        }
}

/// The record's own table is not used, because it also has aliases, which do not count for a writer.
fn types_by_name(record: &RecordSchema) -> BTreeMap<&str, &Schema> {
    BTreeMap::from_iter(record.fields.iter().map(|it| (&*it.name, &it.schema)))
}

/// Returns the type of the writer's field from which a reader's `field` is read.
fn source_of<'a>(field: &RecordField, writer: &BTreeMap<&str, &'a Schema>) -> Option<&'a Schema> {
    let mut names = iter::once(&field.name).chain(&field.aliases);
    names.find_map(|name| writer.get(name.as_str()).copied())
}

/// Compares two types without those nested in them.
fn fits(reader: &Schema, writer: &Schema) -> bool {
    use Schema::{Array, Enum, Map, Record};
    match (reader, writer) {
        (Record(new), Record(old)) => {
            let old = types_by_name(old);
            let is_readable = |it| default_of(it).is_some() || source_of(it, &old).is_some();
            new.fields.iter().all(is_readable)
        }
        // The library compares each symbol with all others.
        (Enum(new), Enum(old)) => {
            let has_all_symbols = || {
                let known = BTreeSet::from_iter(&new.symbols);
                old.symbols.iter().all(|it| known.contains(it))
            };
            new.name.name() == old.name.name() && (new.default.is_some() || has_all_symbols())
        }
        (Array(_), Array(_)) | (Map(_), Map(_)) => true,
        (Record(_) | Enum(_) | Array(_) | Map(_), _)
        | (_, Record(_) | Enum(_) | Array(_) | Map(_)) => false,
        _ => matches!(
            SchemaCompatibility::can_read(writer, reader),
            Ok(Compatibility::Full)
        ),
    }
}
