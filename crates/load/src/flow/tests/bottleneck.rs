//! Checks that the throttled time and `explain` name whichever is slower: a limit or the consumer.

use pelton::diagnostics::Why;
use pelton::policy::DispatchRate;
use pelton::{Consumer, Delivery};

use crate::error::LoadError;
use crate::flow::backlog::throttled_seconds;
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::Harness;
use crate::flow::legacy::Entry;
use crate::flow::limits::{MS, SECOND, limited, topic_limit};

const PER_S: u64 = 100;
const WINDOWS: [u32; 4] = [1, 10, 1_000, 10_000];
/// A consumer at 110% needs 10 s to use up the burst.
const WARM_UP_NS: u64 = 12 * SECOND;
/// `explain` is asked at this interval, which does not keep step with the tokens.
const LOOK_NS: u64 = 251 * MS;
const LOOKS: u64 = 50;
const SINGLE: Entry = Entry {
    messages: 1,
    bytes: 8,
};

/// A consumer that works on one message at a time, and then acks it.
struct Application {
    consumer: Consumer,
    work_ns: u64,
    /// The message on which it works, and until when.
    current: Option<(Delivery, u64)>,
}

impl Application {
    fn run_for(&mut self, harness: &mut Harness, ns: u64) -> Result<(), LoadError> {
        let end_ns = harness.now_ns + ns;
        while harness.now_ns < end_ns {
            // Work that begins on the way ends no sooner than this.
            let earliest_ns = harness.now_ns + self.work_ns;
            let until_ns = self.current.as_ref().map_or(earliest_ns, |it| it.1);
            harness.advance_to(until_ns.min(end_ns), |now_ns| self.act(now_ns))?;
        }
        Ok(())
    }

    /// Does what is due, and returns whether there was anything.
    fn act(&mut self, now_ns: u64) -> Result<bool, LoadError> {
        if let Some((delivery, _)) = self.current.take_if(|it| it.1 <= now_ns) {
            delivery.ack();
            return Ok(true);
        }
        if self.current.is_some() {
            return Ok(false);
        }
        let next = self.consumer.try_recv().map_err(LoadError::engine)?;
        self.current = next.map(|it| (it, now_ns + self.work_ns));
        Ok(self.current.is_some())
    }
}

/// Returns the percentages of the time that count as throttled, and in which `explain` names the
/// limit, for a consumer that can take `percent` of the limit.
fn blamed(percent: u64, window: u32) -> Result<(f64, f64), LoadError> {
    let rate = DispatchRate::messages_per_second(PER_S.cast_signed());
    let (mut harness, topic) = limited(&topic_limit(rate))?;
    let mut application = Application {
        consumer: harness.attach(topic.subscribe("all").window(window))?,
        work_ns: 100 * SECOND / percent / PER_S,
        current: None,
    };
    let backlog = 2 * PER_S * (WARM_UP_NS + LOOKS * LOOK_NS) / SECOND;
    harness.publish(&topic, &vec![SINGLE; backlog as usize])?;
    application.run_for(&mut harness, WARM_UP_NS)?;
    let before_s = throttled_seconds(&harness.subscription(&application.consumer)?);
    let mut limited = 0;
    for _ in 0..LOOKS {
        application.run_for(&mut harness, LOOK_NS)?;
        let request = harness.engine.begin_explain();
        let all = harness.wait(request)?;
        let mut reasons = all.iter().flat_map(|it| &it.reasons);
        limited += u64::from(reasons.any(|it| matches!(it.why, Why::RateLimited { .. })));
    }
    let seconds = throttled_seconds(&harness.subscription(&application.consumer)?) - before_s;
    let time = (100.0 * seconds * 1e9 / (LOOKS * LOOK_NS) as f64).round();
    Ok((time, (100 * limited / LOOKS) as f64))
}

pub(super) fn bottlenecks() -> Result<Vec<Figure>, LoadError> {
    let mut figures = Vec::new();
    for percent in [50, 83, 95, 110] {
        let results = WINDOWS.into_iter().map(|window| blamed(percent, window));
        let (time, explained): (Vec<f64>, Vec<f64>) = results.collect::<Result<_, _>>()?;
        let expected = || Expected::be([if percent < 100 { 0 } else { 100 }; WINDOWS.len()]);
        figures.extend([
            Figure::without_legacy(
                format!("consumer at {percent}% of the limit: % of the time throttled"),
                expected(),
                time,
            ),
            Figure::without_legacy(
                "% of explanations that name the limit",
                expected(),
                explained,
            ),
        ]);
    }
    Ok(figures)
}
