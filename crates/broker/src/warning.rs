//! Counts likely mistakes, and reports them at a bounded rate.

use pelton_metrics::Warning;

use crate::api::{Effect, Warned};
use crate::context::Ctx;

/// The time between two reports of one warning for one topic or subscription.
const REPORT_INTERVAL_NS: u64 = 60_000_000_000;

/// A topic, and one of its subscriptions unless the warning concerns them all.
type Names<'a> = (&'a str, Option<&'a str>);

/// Reports one kind of warning for one topic or subscription.
#[derive(Debug, Default)]
pub(crate) struct Warner {
    next_report_ns: u64,
}

impl Warner {
    /// Counts the affected messages, and emits an effect unless it has done so recently.
    pub(crate) fn warn(&mut self, kind: Warning, messages: u64, names: Names<'_>, cx: &mut Ctx) {
        self.report((kind, None), messages, names, cx);
    }

    #[cold]
    fn report(
        &mut self,
        (kind, text): (Warning, Option<&'static str>),
        messages: u64,
        (topic, subscription): Names<'_>,
        cx: &mut Ctx,
    ) {
        cx.metrics.count_warnings(kind, messages);
        if messages > 0 && cx.now.mono_ns >= self.next_report_ns {
            self.next_report_ns = cx.now.mono_ns.saturating_add(REPORT_INTERVAL_NS);
            cx.effects.push_back(Effect::Warning(Box::new(Warned {
                kind,
                topic: topic.to_owned(),
                subscription: subscription.map(str::to_owned),
                text,
            })));
        }
    }
}

impl Ctx {
    /// Like [`Warner::warn`], with one interval for the whole shard. It is for rare kinds, which should
    /// take no memory in each topic.
    #[cold]
    pub(crate) fn warn(&mut self, kind: Warning, messages: u64, names: Names<'_>) {
        self.report_rare((kind, None), messages, names);
    }

    /// Like [`Ctx::warn`], for one use of an option that has no effect.
    #[cold]
    pub(crate) fn warn_of_option(&mut self, text: &'static str, names: Names<'_>) {
        self.report_rare((Warning::OptionIgnored, Some(text)), 1, names);
    }

    fn report_rare(
        &mut self,
        what: (Warning, Option<&'static str>),
        messages: u64,
        names: Names<'_>,
    ) {
        let next_report_ns = self.next_warning_ns[what.0 as usize];
        let mut warner = Warner { next_report_ns };
        warner.report(what, messages, names, self);
        self.next_warning_ns[what.0 as usize] = warner.next_report_ns;
    }
}
