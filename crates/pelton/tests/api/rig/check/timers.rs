//! An engine without jobs sets no timer. This needs a plan without a TTL or expiring ids.

use super::Checker;
use crate::rig::dice::ms;
use crate::rig::event::Moment;
use crate::rig::history::History;
use crate::rig::process::Process;

pub(in crate::rig) struct Timers;

impl Checker for Timers {
    fn probe(&mut self, moment: &Moment, _: &History<'_>, process: &mut Process<'_>) {
        if let Moment::Finished = moment {
            process.run_for(ms(10_000));
            let (end, mut sleeps) = (process.now() + ms(2_000), 0);
            while process.now() < end {
                process.driver().run_once();
                process.driver().park(ms(2_000));
                sleeps += 1;
            }
            assert_eq!(sleeps, 1, "an idle engine has a timer");
        }
    }
}
