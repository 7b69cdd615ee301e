//! Checks and registers the schemas of clients and operators.

use pelton_wire::ServerError;

use super::query::Query;
use crate::catalog::Worker;
use crate::catalog::compatibility::{STRATEGY_POLICY, Strategy};
use crate::catalog::topics::schemas::{Origin, StoredSchema, Verdict};
use crate::error::Refusal;
use crate::topic::{Role, TopicPath};

impl Worker {
    /// Checks a schema, and registers it if necessary. Returns the version to use.
    pub(in crate::catalog) fn register_schema(
        &mut self,
        path: &TopicPath,
        schema: &StoredSchema,
        origin: Origin,
    ) -> Result<Option<u64>, Refusal> {
        let verdict = self.check_schema(path, schema, origin)?;
        self.schemas.accept(&self.store, path, schema, verdict)
    }

    /// Checks a schema, and changes nothing.
    pub(super) fn check_schema(
        &mut self,
        path: &TopicPath,
        schema: &StoredSchema,
        origin: Origin,
    ) -> Result<Verdict, Refusal> {
        let strategy = match origin {
            Origin::Client(Role::Producer) => {
                return self
                    .schemas
                    .check_auto_update(&self.policies, path, schema)
                    .map(Verdict::of);
            }
            Origin::Client(Role::Consumer { may_register }) => {
                return self.check_reader(path, schema, may_register);
            }
            Origin::Reserved => return Ok(Verdict::New),
            Origin::Upload => self.policies.schema_strategy(path),
            Origin::DeadLetter => Strategy::AlwaysCompatible,
        };
        self.schemas.check(path, schema, strategy).map(Verdict::of)
    }

    /// Checks the schema of a consumer.
    ///
    /// It says what the consumer expects, not what producers have written. So it is registered only if
    /// the topic has no schema, no producer and no message yet.
    fn check_reader(
        &mut self,
        path: &TopicPath,
        schema: &StoredSchema,
        may_register: bool,
    ) -> Result<Verdict, Refusal> {
        let strategy = self.policies.schema_strategy(path);
        if let Some((current, _)) = self.schemas.live(&path.parent).next() {
            self.schemas.check_reader(path, schema, strategy)?;
            return Ok(Verdict::Uses(current));
        }
        // A schema applies to all partitions.
        let count = self.partitions.count(&path.parent);
        let parent = TopicPath::parse(&path.parent)?;
        let topics = match may_register && self.partitions.contains(path) {
            true => parent.partitions(0..count),
            false => vec![path.clone()],
        };
        let query = Query::IsWritten(path.partition.filter(|_| !may_register));
        match self.shards.is_any_written(&self.registry, &topics)?
            || self.ask_peers(&parent, &query)?.contains(&true)
        {
            true if strategy == Strategy::AlwaysCompatible => Ok(Verdict::Unregistered),
            true => Err(Refusal::new(
                ServerError::IncompatibleSchema,
                format!(
                    "topic {} has messages or producers without a schema: subscribe without one, upload it, or set {STRATEGY_POLICY} to ALWAYS_COMPATIBLE",
                    path.parent
                ),
            )),
            false if may_register => self
                .schemas
                .check_auto_update(&self.policies, path, schema)
                .map(|_| Verdict::New),
            false => (self.schemas.check(path, schema, strategy)).map(|_| Verdict::Unregistered),
        }
    }
}
