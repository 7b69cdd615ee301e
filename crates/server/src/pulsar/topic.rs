//! Opens the topic of a new producer or consumer.

use std::rc::Rc;

use pelton_shard::broker::storage::{Durability, Position};
use pelton_shard::broker::{RequestError, TopicId};
use pelton_shard::{CallError, ShardCall, ShardHandle};
use pelton_wire::{MessageId, Schema, SchemaType, ServerError};

use super::tasks::call;
use crate::call::Call;
use crate::catalog::{Applicant, Checked, Reservation, StoredSchema, VALIDATION_POLICY};
use crate::error::Refusal;
use crate::member::Member;
use crate::state::Shared;
use crate::topic::{Role, TopicPath};

/// An open topic. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Topic {
    name: Rc<str>,
    id: TopicId,
    shard: ShardHandle,
    partition: Option<i32>,
    /// The topic's move count when this connection last redirected the client. A client that returns
    /// here anyway is not redirected again until the next move.
    known_moves: u64,
}

/// A client's schema between the catalog's check and the client's attachment.
pub(crate) enum CheckedSchema {
    /// There is nothing to register. The client uses this version, if any.
    Known(Option<u64>),
    /// The schema is to be registered. Without a reservation, that can still be refused.
    New(TopicPath, StoredSchema, Role, Option<Reservation>),
}

impl CheckedSchema {
    fn new(path: &TopicPath, schema: StoredSchema, role: Role, checked: Checked) -> CheckedSchema {
        let may_register = matches!(role, Role::Producer | Role::Consumer { may_register: true });
        match checked.version {
            None if may_register => {
                CheckedSchema::New(path.clone(), schema, role, checked.reservation)
            }
            version => CheckedSchema::Known(version),
        }
    }

    /// Lets other clients add schemas to the topic, before a wait that has no bound.
    pub(crate) fn release(&mut self) {
        if let CheckedSchema::New(.., reservation) = self {
            *reservation = None;
        }
    }

    /// Checks a new schema again, unless it has kept its reservation.
    pub(crate) async fn confirm(self, shared: &Shared) -> Result<CheckedSchema, Refusal> {
        let CheckedSchema::New(path, schema, role, None) = self else {
            return Ok(self);
        };
        let checked = match shared.remote(&path.name) {
            Some(member) => Checked {
                version: admit_at_home(member, &path, &schema, role, true).await?,
                reservation: None,
            },
            None => {
                (shared
                    .catalog
                    .check_schema(path.clone(), schema.clone(), role))
                .await?
            }
        };
        Ok(CheckedSchema::new(&path, schema, role, checked))
    }

    /// Registers the schema if it is new, and returns the version that the client uses. Call this only
    /// once the client has attached: the schema of a refused client would lock others out.
    pub(crate) async fn register(self, shared: &Shared) -> Result<Option<u64>, Refusal> {
        match self {
            CheckedSchema::Known(version) => Ok(version),
            CheckedSchema::New(path, schema, role, reservation) => {
                match shared.remote(&path.name) {
                    Some(member) => admit_at_home(member, &path, &schema, role, false).await,
                    None => (shared.catalog.admit_schema(path, schema, role, reservation)).await,
                }
            }
        }
    }
}

impl Topic {
    /// Checks the client's schema and subscription, opens or creates the topic and applies its policies.
    pub(crate) async fn open(
        shared: &Shared,
        path: &TopicPath,
        may_create: bool,
        applicant: Applicant,
    ) -> Result<(Topic, CheckedSchema), Refusal> {
        shared.catalog.placement().check_held(path)?;
        let default = shared.durability_of(path);
        let found = match may_create {
            true => Some(default),
            false => find(shared, path).await?,
        };
        let schema = admit(shared, path, found.is_some(), applicant).await?;
        let mut durability = found.unwrap_or(default);
        let id = loop {
            let open = ShardCall::open_topic(path.name.clone(), durability);
            match shared.owner(&path.name).call(open).await {
                // An existing topic keeps the durability it was created with.
                Err(CallError::Refused(RequestError::DurabilityMismatch { existing, .. })) => {
                    durability = existing
                }
                result => break result?,
            }
        };
        if shared.catalog.any_policies() {
            shared.catalog.apply_policies(path.clone()).await??;
        }
        let topic = Topic {
            name: path.name.as_str().into(),
            id,
            shard: shared.owner(&path.name).clone(),
            partition: path.partition,
            known_moves: 0,
        };
        Ok((topic, schema))
    }

    /// Returns the full name, such as `persistent://public/default/orders`.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn id(&self) -> TopicId {
        self.id
    }

    /// Returns the shard for this topic's requests. It forwards them if the topic has moved.
    pub(crate) fn shard(&self) -> &ShardHandle {
        &self.shard
    }

    pub(crate) fn partition(&self) -> Option<i32> {
        self.partition
    }

    pub(crate) fn message_id(&self, position: Position) -> MessageId<'static> {
        MessageId {
            partition: self.partition,
            ..MessageId::new(position.ledger, position.entry)
        }
    }

    /// Switches to the current owner. The topic may have moved before the attach request arrived, and
    /// only a shard that has held a port can forward its acks.
    pub(crate) fn on_attached(&mut self, shared: &Shared, known_moves: u64) {
        self.shard = shared.owner(&self.name).clone();
        self.known_moves = known_moves;
    }

    /// Returns `true` if the topic has moved since its client was last redirected.
    pub(crate) fn has_moved(&self, shared: &Shared) -> bool {
        shared.router.moves_of(&self.name) != self.known_moves
    }
}

/// Returns the durability of a topic, or `None` if it does not exist.
pub(crate) async fn find(shared: &Shared, path: &TopicPath) -> Result<Option<Durability>, Refusal> {
    let find = ShardCall::find_topic(path.name.clone());
    match call(shared.owner(&path.name), find).await {
        Ok(found) => Ok(Some(found.durability)),
        Err(refusal) if refusal.code == ServerError::TopicNotFound => Ok(None),
        Err(refusal) => Err(refusal),
    }
}

/// Checks a topic name and a client against the catalog.
async fn admit(
    shared: &Shared,
    path: &TopicPath,
    exists: bool,
    mut applicant: Applicant,
) -> Result<CheckedSchema, Refusal> {
    let is_plain = path.partition.is_none() && !shared.catalog.any_partitioned();
    if exists && is_plain && applicant.is_plain() {
        return Ok(CheckedSchema::Known(None));
    }
    let (home, role) = (shared.remote(&path.name), applicant.role);
    let schema = match home {
        Some(_) => applicant.schema.take(),
        None => applicant.schema.clone(),
    };
    let mut checked = (shared.catalog.admit(path.clone(), exists, applicant)).await?;
    let Some(schema) = schema else {
        return Ok(CheckedSchema::Known(None));
    };
    if let Some(member) = home {
        checked.version = admit_at_home(member, path, &schema, role, true).await?;
    }
    Ok(CheckedSchema::new(path, schema, role, checked))
}

/// Checks that a producer may send without a schema.
pub(crate) async fn check_schemaless(shared: &Shared, path: &TopicPath) -> Result<(), Refusal> {
    if shared.catalog.any_policies()
        && shared.catalog.enforces_schema(path.clone()).await??
        && let Some(current) = shared.schema(path.clone(), None).await?
        && current.schema.schema_type() != SchemaType::None
    {
        let text = format!(
            "topic {} has a schema, and {VALIDATION_POLICY} refuses producers without one",
            path.parent
        );
        return Err(Refusal::new(ServerError::IncompatibleSchema, text));
    }
    Ok(())
}

/// Passes a client's schema to the home of a spread topic, which has all its versions. The home
/// registers a new one unless `is_trial`.
pub(crate) async fn admit_at_home(
    member: &Member,
    path: &TopicPath,
    schema: &StoredSchema,
    role: Role,
    is_trial: bool,
) -> Result<Option<u64>, Refusal> {
    let (topic, schema) = (path.name.clone(), serde_json::json!(schema));
    member
        .call(
            member.home_of(&topic),
            &Call::AdmitSchema {
                topic,
                schema,
                role,
                is_trial,
            },
        )
        .await
}

/// Returns a client's schema, unless its type stands for "no schema".
pub(crate) fn declared_schema(schema: Option<Schema<'_>>) -> Option<StoredSchema> {
    let schema = schema?;
    let is_declared = !matches!(
        schema.schema_type,
        SchemaType::None | SchemaType::AutoConsume
    );
    is_declared.then(|| StoredSchema::of(&schema))
}
