//! Counts likely mistakes, and reports them at a bounded rate.

use pelton_metrics::Warning;

use crate::api::{Effect, Warned};
use crate::context::Ctx;

/// The time between two reports of one warning for one topic or subscription.
const REPORT_INTERVAL_NS: u64 = 60_000_000_000;

/// Reports one kind of warning for one topic or subscription.
#[derive(Debug, Default)]
pub(crate) struct Warner {
    next_report_ns: u64,
}

impl Warner {
    /// Counts the affected messages, and emits an effect unless it has done so recently.
    #[cold]
    pub(crate) fn warn(
        &mut self,
        kind: Warning,
        messages: u64,
        (topic, subscription): (&str, Option<&str>),
        cx: &mut Ctx,
    ) {
        cx.metrics.count_warnings(kind, messages);
        if messages > 0 && cx.now.mono_ns >= self.next_report_ns {
            self.next_report_ns = cx.now.mono_ns.saturating_add(REPORT_INTERVAL_NS);
            cx.effects.push_back(Effect::Warning(Box::new(Warned {
                kind,
                topic: topic.to_owned(),
                subscription: subscription.map(str::to_owned),
            })));
        }
    }
}
