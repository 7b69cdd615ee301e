//! Detects the likely mistakes in the use of a subscription.

use std::ops::Range;

use pelton_metrics::Warning;

use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::cursor::window::{State, Window};
use crate::subscription::info::SubInfo;
use crate::warning::Warner;

#[derive(Debug, Default)]
pub(crate) struct Warnings {
    stale_ack: Warner,
}

impl Warnings {
    /// Counts the entries among `acked` that the consumer at `port` no longer holds. Others are acked
    /// together with their outputs, which the next attempt at these would have stored.
    #[cold]
    pub(crate) fn check_plain_acks(
        &mut self,
        port: Port,
        acked: Range<u64>,
        window: &Window,
        info: &SubInfo,
        cx: &mut Ctx,
    ) {
        let is_stale =
            |it: &State| *it != State::Held(port) && *it != State::Acked && !it.is_leaving();
        if let stale @ 1.. = acked.map(|it| window.get(it)).filter(is_stale).count() {
            self.stale_ack
                .warn(Warning::StaleAck, stale as u64, info.names(), cx);
        }
    }
}
