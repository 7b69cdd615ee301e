//! Creates subscriptions, and moves their cursors.

pub(in crate::admin) mod backlog;
pub(in crate::admin) mod letters;
pub(in crate::admin) mod steering;
pub(in crate::admin) mod subscription_properties;

use pelton_shard::broker::{
    COMPACTION_SUBSCRIPTION, InitialPosition, Resource, SeekKind, SeekTo, SkipTo, SubscribeLimits,
    SubscriptionOp, check_name,
};

use super::messages::position;
use super::topics::partitions;
use crate::admin::context::Context;
use crate::admin::request::{number, time};
use crate::admin::response::{self, HttpError, Result};
use crate::admin::target::{Subscription, Topic};
use crate::call::{SubscriptionChange, Visit};
use crate::catalog::{Applicant, Operation};
use crate::topic::{Role, refuse_compaction};

pub(in crate::admin) async fn list(topic: Topic<'_>) -> Result {
    topic.subscription_names().await.map(response::json)
}

/// Creates a durable subscription by attaching a consumer and closing it at once.
pub(in crate::admin) async fn create(Subscription { topic, name }: Subscription<'_>) -> Result {
    refuse_compaction(&name)?;
    if !topic.path.persistent {
        return Err(HttpError::bad_request(
            "a subscription of a non-persistent topic ends with its consumers: attach one instead",
        ));
    }
    let start = position::parse_start(topic.cx.request().body(), &topic.path)?;
    let SeekTo::Start(initial) = start else {
        return Err(HttpError::invalid(
            "a subscription cannot start at a batchIndex: create it, then use resetcursor",
        ));
    };
    let is_at_an_end = matches!(initial, InitialPosition::Earliest | InitialPosition::Latest);
    if is_at_an_end && !topic.exists().await? {
        check_name(Resource::Subscription, &name)?;
        auto_create(&topic, &name).await?;
    }
    if topic.partition_count().await? > 0 {
        return create_on_partitions(topic, name, initial).await;
    }
    topic.find().await?;
    if topic.subscription_names().await?.contains(&name) {
        return Err(HttpError::conflict(format!("subscription {name:?} exists")));
    }
    let limits = operator_limits(&topic, &name).await?;
    let (catalog, path) = (topic.cx.catalog(), topic.path.clone());
    // First, because a new subscription could not be removed again without the risk of losing messages.
    let is_declared = (catalog.declare_subscription(path.clone(), name.clone())).await??;
    let sub = Subscription {
        topic,
        name: name.clone(),
    };
    let result = sub
        .call(SubscriptionOp::CreateWithin(initial, limits))
        .await;
    if is_declared && result.is_err() {
        catalog.forget_subscription(path, name).await??;
    }
    result
}

/// Returns the limits of clients, except that an operator may always create a subscription.
async fn operator_limits(Topic { cx, path }: &Topic<'_>, name: &str) -> Result<SubscribeLimits> {
    let (limits, _) = cx.catalog().subscribe_limits(path, name, None).await?;
    Ok(SubscribeLimits {
        must_exist: false,
        ..limits
    })
}

/// Creates a topic as a consumer would, unless it could not have the subscription.
async fn auto_create(topic: &Topic<'_>, subscription: &str) -> Result<()> {
    let (catalog, path) = (topic.cx.catalog(), &topic.path);
    let limits = operator_limits(topic, subscription).await?;
    limits.check_new_subscription(&path.name, subscription, 0)?;
    if partitions::auto_create(topic).await? == 0 {
        let applicant = Applicant {
            role: Role::Consumer {
                may_register: false,
            },
            schema: None,
            subscription: None,
        };
        catalog.admit(path.clone(), true, applicant).await?;
        catalog.operate(path.clone(), Operation::Create).await??;
    }
    Ok(())
}

async fn create_on_partitions(topic: Topic<'_>, name: String, initial: InitialPosition) -> Result {
    let earliest = initial == InitialPosition::Earliest;
    if !earliest && initial != InitialPosition::Latest {
        return Err(HttpError::invalid(
            "a message id belongs to one partition: subscribe to that partition",
        ));
    }
    let existing = topic.subscriptions().await?;
    if existing
        .iter()
        .any(|(it, is_durable)| *it == name && !is_durable)
    {
        return Err(HttpError::conflict(format!(
            "a non-durable subscription {name:?} exists"
        )));
    }
    topic.operate(Operation::Subscribe { name, earliest }).await
}

/// Seeks or rewinds to a publish time, or without one to the position in the body.
pub(in crate::admin) async fn seek(
    sub: Subscription<'_>,
    unix_ms: Option<&str>,
    kind: SeekKind,
) -> Result {
    let to = match unix_ms {
        Some(unix_ms) => InitialPosition::Since(time(unix_ms)?).into(),
        None => position::parse(sub.topic.cx.request().body(), &sub.topic.path)?,
    };
    let change = match (to, kind) {
        (SeekTo::Start(InitialPosition::Earliest), _) => SubscriptionChange::SeekToEarliest,
        (SeekTo::Start(InitialPosition::Latest), SeekKind::Rewind) => {
            return Err(HttpError::invalid(
                "a rewind needs a time, an id or the earliest position",
            ));
        }
        (SeekTo::Start(InitialPosition::Latest), _) => SubscriptionChange::SeekToLatest,
        (SeekTo::Start(InitialPosition::Since(ms)), SeekKind::Rewind) => {
            SubscriptionChange::RewindToTime(ms)
        }
        (SeekTo::Start(InitialPosition::Since(ms)), _) => SubscriptionChange::SeekToTime(ms),
        _ if sub.topic.member_count().await? > 0 => {
            return Err(HttpError::invalid(
                "a message id belongs to one partition: reset the cursor of that partition",
            ));
        }
        (id, _) => {
            sub.stats().await?;
            return sub.call(SubscriptionOp::Seek(id, kind)).await;
        }
    };
    sub.change(change).await
}

pub(in crate::admin) async fn skip_all(sub: Subscription<'_>) -> Result {
    skip_to(sub, SkipTo::End).await
}

/// A partitioned topic is refused, because its messages have no common order.
pub(in crate::admin) async fn skip(sub: Subscription<'_>, messages: &str) -> Result {
    if let Some(hint) = sub.topic.partition_hint().await? {
        return Err(HttpError::not_allowed(hint, ""));
    }
    skip_to(sub, SkipTo::Messages(number(messages)?)).await
}

pub(in crate::admin) async fn expire(sub: Subscription<'_>, seconds: &str) -> Result {
    let to = older_than(sub.topic.cx, seconds)?;
    skip_to(sub, to).await
}

/// Expires the entries up to and including the one that the body names.
pub(in crate::admin) async fn expire_through(sub: Subscription<'_>) -> Result {
    let last = position::parse_last(sub.topic.cx.request().body(), &sub.topic.path)?;
    // The shard would take such an id for the end, so a typo would discard the backlog.
    if Some(last) > sub.topic.find().await?.1.last {
        return Err(HttpError::invalid(
            "the id is past the topic's last message; skip_all expires everything",
        ));
    }
    skip_to(sub, SkipTo::Through(last)).await
}

pub(in crate::admin) async fn expire_all(topic: Topic<'_>, seconds: &str) -> Result {
    let to = older_than(topic.cx, seconds)?;
    let mut names = topic.subscription_names().await?;
    names.remove(COMPACTION_SUBSCRIPTION);
    skip_each(&topic, names, to).await
}

/// Clears every backlog. Refuses if a new subscription could still read messages afterwards, because
/// shards have no request that drops retained entries.
pub(in crate::admin) async fn truncate(topic: Topic<'_>) -> Result {
    check_truncate(&topic).await?;
    topic.elsewhere::<()>(Visit::CheckTruncate).await?;
    skip_each(&topic, topic.subscription_names().await?, SkipTo::End).await
}

pub(in crate::admin) async fn check_truncate(topic: &Topic<'_>) -> Result<()> {
    for member in topic.members().await? {
        let (_, found) = member.find().await?;
        let retention = found.policy.retention;
        let cause =
            if retention.retention_time_in_minutes != 0 && retention.retention_size_in_mb != 0 {
                "its retention policy keeps them; set that to 0 first"
            } else if found.subscriptions.is_empty() {
                "it has no subscription to release them; create one first"
            } else {
                continue;
            };
        if member.stats().await?.entries > 0 {
            return Err(HttpError::invalid(format!(
                "the messages of {:?} cannot be truncated: {cause}",
                member.path.name
            )));
        }
    }
    Ok(())
}

async fn skip_to(Subscription { topic, name }: Subscription<'_>, to: SkipTo) -> Result {
    if !topic.subscription_names().await?.contains(&name) {
        return Err(topic.no_subscription(&name));
    }
    skip_each(&topic, [name], to).await
}

/// Skips on all partitions, or on the topic itself.
pub(super) async fn skip_each(
    topic: &Topic<'_>,
    subscriptions: impl IntoIterator<Item = String>,
    to: SkipTo,
) -> Result {
    let skip = Operation::Skip {
        partitions: topic.member_count().await?,
        subscriptions: Vec::from_iter(subscriptions),
        to,
    };
    topic.operate(skip).await
}

fn older_than(cx: &Context, seconds: &str) -> Result<SkipTo> {
    let age_ms = number(seconds)?.saturating_mul(1_000);
    let unix_ms = cx.now_unix_ms().saturating_sub(age_ms);
    Ok(SkipTo::PublishedAt { unix_ms })
}
