//! The consumers of a subscription, and the type that the first of them has set.

use crate::api::{AttemptLimit, OnDelay, Policy, Subscribe, SubscriptionKind};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::keys::look_ahead_limit;

#[derive(Debug)]
pub(crate) struct Members {
    kind: SubscriptionKind,
    on_delay: OnDelay,
    /// False if it is Exclusive or Failover and has had only Pulsar clients since the first attached.
    /// Their nacks rewind it, without a count or a delay.
    has_retries: bool,
    /// Whether it is from before a restart, and has had no consumer since.
    is_unknown: bool,
    /// Whether a consumer has named a limit on attempts, since the first of them attached.
    has_named_limit: bool,
    /// Port slots in order of arrival.
    ports: Vec<Port>,
}

impl Default for Members {
    fn default() -> Self {
        Self {
            kind: SubscriptionKind::Shared,
            on_delay: OnDelay::Overtake,
            has_retries: true,
            is_unknown: false,
            has_named_limit: false,
            ports: Vec::new(),
        }
    }
}

impl Members {
    #[inline]
    pub(crate) fn kind(&self) -> SubscriptionKind {
        self.kind
    }

    #[inline]
    pub(crate) fn has_retries(&self) -> bool {
        self.has_retries
    }

    /// Returns whether no entry is delivered before its delivery time.
    #[inline]
    pub(crate) fn honors_delays(&self, policy: &Policy) -> bool {
        self.on_delay != OnDelay::Ignore && policy.delayed_delivery_enabled
    }

    /// Returns whether an early entry is set aside, so that later ones overtake it.
    pub(crate) fn parks_delayed(&self, policy: &Policy) -> bool {
        self.on_delay == OnDelay::Overtake && policy.delayed_delivery_enabled
    }

    #[inline]
    pub(crate) fn ports(&self) -> &[Port] {
        &self.ports
    }

    pub(crate) fn attached<'a>(&self, cx: &'a Ctx) -> impl Iterator<Item = &'a Consumer> {
        self.ports.iter().map(|&port| &cx.consumers[port])
    }

    /// Returns whether every consumer is a handle of the library, to which a pass runs no user code.
    pub(crate) fn has_only_handles(&self, cx: &Ctx) -> bool {
        self.attached(cx).all(|it| it.is_handle())
    }

    /// Returns whether every consumer is a pool without keys, given the number of its `pools`.
    pub(super) fn are_plain_pools(&self, pools: usize) -> bool {
        self.kind == SubscriptionKind::Shared && self.ports.len() == pools
    }

    /// Returns the least [`Consumer::entries_per_turn`], or 0 if there are too many consumers to check
    /// in each pass.
    pub(crate) fn entries_per_turn(&self, cx: &Ctx) -> u32 {
        if self.ports.len() > 16 {
            return 0;
        }
        let each = self.attached(cx).map(Consumer::entries_per_turn);
        each.min().unwrap_or(0)
    }

    /// Returns how many entries of a Key_Shared subscription may wait in replay before reading stops.
    pub(super) fn look_ahead(&self, policy: &Policy) -> u64 {
        look_ahead_limit(
            self.ports.len() as u64,
            policy.key_shared_look_ahead_msg_in_replay_threshold_per_consumer,
            policy.key_shared_look_ahead_msg_in_replay_threshold_per_subscription,
            policy.max_unacked_messages_per_subscription,
        )
    }

    /// Returns whether a restart has erased how its consumers subscribe.
    pub(crate) fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    pub(super) fn on_restored(&mut self) {
        self.is_unknown = true;
    }

    pub(super) fn set_type(&mut self, first: &Subscribe) {
        (self.is_unknown, self.has_named_limit) = (false, false);
        self.kind = first.kind;
        self.has_retries = !first.kind.is_single();
        self.on_delay = match first.kind.is_single() {
            true => OnDelay::Ignore,
            false => OnDelay::Overtake,
        };
        self.adopt_rules(first);
    }

    /// Adds the rules of a consumer to those of the others, because it may become the active one.
    pub(super) fn adopt_rules(&mut self, request: &Subscribe) {
        if self.kind.is_single() {
            self.on_delay = self.on_delay.max(request.delays.delivery);
            self.has_retries |= request.is_embedded;
        }
    }

    /// Returns whether attempts have to be counted exactly, and stored.
    pub(crate) fn counts_attempts(&self, policy: &Policy) -> bool {
        self.has_named_limit || policy.dead_letter.is_some()
    }

    pub(super) fn add(&mut self, port: Port, attempts: AttemptLimit) {
        self.has_named_limit |= attempts.is_named();
        self.ports.push(port);
    }

    pub(super) fn remove(&mut self, port: Port) {
        if let Some(at) = self.ports.iter().position(|&it| it == port) {
            self.ports.remove(at);
        }
    }

    /// Makes the consumers warn of their acks from now on, because the log is about to close.
    pub(crate) fn refuse_later_acks(&self, cx: &Ctx) {
        self.attached(cx).for_each(|it| it.account().refuse_acks());
    }
}
