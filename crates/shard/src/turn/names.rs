//! Keeps the engine's set of taken names in step with this shard's topics.

use pelton_broker::{NameChange, Request, RequestError};

use crate::turn::Shard;

impl Shard {
    /// Takes the name of the topic that a request would create. Returns the name to pass to
    /// [`Shard::update_name`] with the reply.
    pub(super) fn take_name(&self, request: &Request) -> Result<Option<String>, RequestError> {
        let (Some(change), Some(name)) = (request.handling().name_change, request.topic_name())
        else {
            return Ok(None);
        };
        if change == NameChange::Take && !self.broker.has_topic(name) {
            self.routes.take_name(name, request)?;
        }
        Ok(Some(name.to_owned()))
    }

    /// Records whether the topic of a finished request exists. That frees the name if the topic was
    /// deleted or could not be created.
    pub(super) fn update_name(&self, name: Option<String>) {
        if let Some(name) = name {
            self.routes
                .set_name_taken(&name, self.broker.has_topic(&name));
        }
    }
}
