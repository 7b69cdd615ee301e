//! What the commands and the admin API can do with dead letters, and the reports of that.

use pelton_shard::Caller;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::peek::{Backlog, Query, backlogs_from};
use crate::letters::{Fate, Settlement, Store};

/// A request that goes through the [stores](crate::letters::stores) of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Lists the oldest letters of each store.
    Peek(Query),
    /// Returns or discards letters.
    Settle(Settlement),
}

impl Task {
    /// Does its part in one store, and returns what it lists there.
    ///
    /// # Errors
    /// Fails if the store cannot be read or acked.
    pub async fn run<C: Caller>(
        &mut self,
        caller: &C,
        store: &Store,
    ) -> Result<Vec<Backlog>, C::Error> {
        let query = match self {
            Task::Settle(it) => return it.apply(caller, store).await.map(|()| Vec::new()),
            Task::Peek(query) => query,
        };
        let Some(found) = store.open(caller).await? else {
            return Ok(Vec::new());
        };
        let (only, source) = (Some(&*store.subscription), store.source.clone());
        backlogs_from(caller, &found.name, only, query, source).await
    }

    /// Returns the report once it has run in all stores, which have `listed` these.
    pub fn report(self, listed: Vec<Backlog>) -> Result<Value, String> {
        let Task::Settle(settlement) = self else {
            return Ok(json!(listed));
        };
        let fate = settlement.fate;
        let count =
            (settlement.finish()).map_err(|why| format!("{} dead letters {why}", fate.verb()))?;
        Ok(match fate {
            Fate::Return => json!({ "returned": count }),
            Fate::Discard => json!({ "discarded": count }),
        })
    }
}
