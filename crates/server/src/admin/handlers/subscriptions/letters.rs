//! Lists, returns and discards dead letters.

use pelton_control::letters::{Fate, Letters, Settlement, Store, stores};
use pelton_control::report::letters::Task;
use pelton_control::report::peek::Backlog;
use pelton_shard::broker::Letter;
use pelton_shard::broker::storage::Position;
use pelton_shard::{Caller, ShardCall, take_back_here};
use serde::Deserialize;

use crate::admin::call::call;
use crate::admin::context::Context;
use crate::admin::handlers::messages::peek_query;
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::Subscription;
use crate::auth::Right;
use crate::call::Call;
use crate::topic::TopicPath;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Id {
    ledger_id: u64,
    entry_id: u64,
}

/// The parameters are those of a topic's `peek`.
pub(in crate::admin) async fn peek(sub: Subscription<'_>) -> Result {
    let query = peek_query(sub.topic.cx.request())?;
    run(sub, Task::Peek(query)).await
}

/// The body is a list of message ids, or empty for all letters or those of the parameter `key`.
pub(in crate::admin) async fn settle(sub: Subscription<'_>, fate: Fate) -> Result {
    let request = sub.topic.cx.request();
    let body = Some(request.body()).filter(|it| !it.is_empty());
    let ids = body
        .map(serde_json::from_slice::<Vec<Id>>)
        .transpose()
        .map_err(|error| {
            HttpError::bad_request(format!(
                "expected a list of message ids, or no body: {error}"
            ))
        })?;
    let position = |id: Id| Position {
        ledger: id.ledger_id,
        entry: id.entry_id,
    };
    let mut settlement = Settlement::new(fate, Letters::All);
    settlement.positions = ids.map(|ids| ids.into_iter().map(position).collect());
    settlement.key = request.query("key")?.map(|it| it.as_bytes().to_vec());
    run(sub, Task::Settle(settlement)).await
}

async fn run(sub: Subscription<'_>, mut task: Task) -> Result {
    let (cx, mut listed) = (sub.topic.cx, Vec::new());
    let members = Vec::from_iter(
        sub.members()
            .await?
            .into_iter()
            .map(|it| it.topic.path.name),
    );
    if members.is_empty() {
        return Err(sub.topic.no_subscription(&sub.name));
    }
    for store in stores(cx, &members, &sub.name).await? {
        let (rest, found) = match cx.shared().remote(&store.topic) {
            // A store that the request names is on this server, even if its topic has its home elsewhere.
            Some(member) if !store.is_named() => {
                let (home, restricted_to) = (member.home_of(&store.topic), cx.restricted_to());
                let call = Call::Letters {
                    store,
                    task,
                    restricted_to,
                };
                let answer: std::result::Result<_, _> = member.call(home, &call).await?;
                answer.map_err(HttpError::from_parts)?
            }
            _ => run_here(cx, &store, task).await?,
        };
        task = rest;
        listed.extend(found);
    }
    Ok(response::json(
        task.report(listed).map_err(HttpError::conflict)?,
    ))
}

/// Returns what is left of the task, and the letters that it has listed.
pub(in crate::admin) async fn run_here(
    cx: &Context,
    store: &Store,
    mut task: Task,
) -> Result<(Task, Vec<Backlog>)> {
    let listed = task.run(cx, store).await?;
    Ok((task, listed))
}

impl Caller for Context {
    type Error = HttpError;

    async fn call<T: Send + 'static>(&self, topic: &str, request: ShardCall<T>) -> Result<T> {
        // The route has checked only the dead-letter topic, and a source may be in another namespace.
        if let Some(role) = self.restricted_to() {
            let full = self.shared().router.full_name(topic);
            let path = TopicPath::parse(full.as_deref().unwrap_or(topic))?;
            if !(self.catalog().rights()).has(&role, &[Right::Admin], path.namespace()) {
                return Err(HttpError::forbidden(
                    "that needs the admin right in its namespace",
                ));
            }
        }
        call(self.owner(topic), request).await
    }

    async fn take_back(&self, topic: &str, name: &str, letters: Vec<Letter>) -> Result<usize> {
        if let Some((member, path)) = self
            .shared()
            .member
            .as_ref()
            .zip(TopicPath::parse(topic).ok())
            && let shard = member.find_shard(&path).await?
            && member.own_shard() != Some(shard)
        {
            let call = Call::TakeBack {
                topic: topic.to_owned(),
                subscription: name.to_owned(),
                letters: letters.into_iter().map(Into::into).collect(),
                restricted_to: self.restricted_to(),
            };
            let answer: std::result::Result<_, _> = member.call(shard, &call).await?;
            return answer.map_err(HttpError::from_parts);
        }
        take_back_here(self, topic, name, letters).await
    }

    fn describe(error: HttpError) -> String {
        error.into_reason()
    }

    fn is_not_found(error: &HttpError) -> bool {
        error.is_not_found()
    }
}
