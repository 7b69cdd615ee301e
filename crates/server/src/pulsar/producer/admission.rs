//! The steps of a PRODUCER command that involve the catalog.
//!
//! A refused producer must change nothing. So [`admit`] only checks its schema and its initial
//! subscription, and [`Effects::apply`] creates them once the shard has attached it.

use pelton_shard::CallError;
use pelton_shard::broker::{
    InitialPosition, Request, RequestError, SubscribeLimits, SubscriptionOp,
};

use crate::catalog::{Applicant, ProducerPermit, StoredSchema, initial_subscription_refusal};
use crate::error::Refusal;
use crate::pulsar::topic::{CheckedSchema, Topic, check_schemaless};
use crate::state::Shared;
use crate::topic::{Role, TopicPath};

/// A topic that has accepted a producer's schema, and has room for the producer.
pub(super) struct Admitted {
    pub(super) topic: Topic,
    pub(super) permit: ProducerPermit,
    pub(super) effects: Effects,
}

/// What a producer adds to its topic.
pub(super) struct Effects {
    schema: CheckedSchema,
    /// Dead-letter producers ask for a subscription so that their messages are retained.
    subscription: Option<(String, SubscribeLimits)>,
}

pub(super) async fn admit(
    shared: &Shared,
    path: TopicPath,
    schema: Option<StoredSchema>,
    initial_subscription: Option<String>,
) -> Result<Admitted, Refusal> {
    if schema.is_none() {
        check_schemaless(shared, &path).await?;
    }
    let subscription = match initial_subscription.filter(|_| path.persistent) {
        Some(name) => {
            let (limits, _) = shared.catalog.subscribe_limits(&path, &name, None).await?;
            Some((name, limits))
        }
        None => None,
    };
    let applicant = Applicant {
        role: Role::Producer,
        schema,
        subscription: subscription.clone(),
    };
    let (topic, schema) = Topic::open(shared, &path, true, applicant).await?;
    let (permit, verdict) = shared.catalog.admit_producer(path);
    if let Some(verdict) = verdict {
        verdict.await??;
    }
    Ok(Admitted {
        topic,
        permit,
        effects: Effects {
            schema,
            subscription,
        },
    })
}

impl Effects {
    /// Must be called before the producer waits for exclusive access, so that others need not wait too.
    pub(super) fn prepare_to_wait(&mut self) {
        self.schema.release();
    }

    /// Returns the version of the producer's schema. This can fail although [`admit`] has passed, so the
    /// steps that can be refused come first: the schema is reserved, the subscription is created, and
    /// only then is the schema stored.
    pub(super) async fn apply(
        self,
        shared: &Shared,
        topic: &Topic,
    ) -> Result<Option<u64>, Refusal> {
        let schema = self.schema.confirm(shared).await?;
        if let Some((name, limits)) = self.subscription {
            create_subscription(topic, name, limits).await?;
        }
        schema.register(shared).await
    }
}

/// Creates a durable subscription unless it exists. Fails only if a policy forbids it.
async fn create_subscription(
    topic: &Topic,
    name: String,
    limits: SubscribeLimits,
) -> Result<(), Refusal> {
    let create = SubscriptionOp::CreateWithin(InitialPosition::Earliest, limits);
    let request = Request::Subscription(topic.id(), name, create);
    match topic.shard().call(request).await {
        Err(CallError::Refused(
            error @ (RequestError::MustExist { .. }
            | RequestError::SubscriptionLimit { .. }
            | RequestError::NotPossible { .. }),
        )) if limits != SubscribeLimits::default() => Err(initial_subscription_refusal(&error)),
        _ => Ok(()),
    }
}
