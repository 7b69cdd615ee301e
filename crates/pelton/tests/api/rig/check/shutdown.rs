//! The report of a shutdown counts what was lost, and is clean only without a loss.

use pelton::Durability::Memory;

use super::{Checker, backlog};
use crate::rig::event::Moment;
use crate::rig::history::History;
use crate::rig::plan::Style;
use crate::rig::process::Process;
use crate::rig::step::Step;

pub(super) struct Shutdown;

/// Returns the least and the most messages that a shutdown discards.
fn discarded(history: &History<'_>) -> [u64; 2] {
    let plan = history.plan;
    let in_memory = (0..plan.topics.len()).filter(|&it| plan.topics[it].durability == Memory);
    let mut sum = [0u64; 2];
    for topic in in_memory {
        if !plan.is_exact || !plan.has_lossless(topic) {
            sum[1] = u64::MAX;
            continue;
        }
        for (sub, _) in plan.subs_of(topic) {
            let [least, most] = backlog::count(sub, false, history);
            let letters = history.subs[sub].jobs.iter().map(|(&entry, job)| {
                u64::from(job.deaths) * u64::from(history.entries[entry].messages)
            });
            sum[0] += least;
            sum[1] = sum[1].saturating_add(most + letters.sum::<u64>());
        }
    }
    sum
}

impl Checker for Shutdown {
    fn probe(&mut self, moment: &Moment, history: &History<'_>, _: &mut Process<'_>) {
        let Moment::ShutDown {
            report,
            refused_sends,
            refused_writes,
        } = moment
        else {
            return;
        };
        let has_lost = report.discarded_messages + report.unseen_failures > 0;
        assert_eq!(report.clean, report.stored && !has_lost, "{report:?}");
        let [least, most] = discarded(history);
        assert!(
            (least..=most).contains(&report.discarded_messages),
            "{least} to {most} messages are discarded: {report:?}"
        );

        // The program keeps no receipts of these. A job's sends count while it is still running.
        let mut subs = history.plan.subs.iter();
        let has_other_sends = history.plan.has(Step::ExhaustDisk)
            || subs.any(|it| it.style == Style::Workers && !it.destinations.is_empty());
        // It may know that a writer has stopped, and so of all its writes.
        let most = match has_other_sends {
            true => u64::MAX,
            false => refused_sends + refused_writes,
        };
        assert!(
            (*refused_sends..=most).contains(&report.unseen_failures),
            "{refused_sends} to {most} failures are unseen: {report:?}"
        );
    }
}
