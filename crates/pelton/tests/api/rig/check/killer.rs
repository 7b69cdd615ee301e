//! The engine finds the job that kills the process after a known number of crashes, and blames no
//! other. This needs a plan in which no job fails otherwise.

use super::Checker;
use crate::rig::event::{Event, Moment};
use crate::rig::history::History;
use crate::rig::process::Process;

pub(in crate::rig) struct Killer {
    pub(in crate::rig) crashes: u32,
}

impl Checker for Killer {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match event {
            Event::Started { seen, .. } if Some(seen.serial()) != history.plan.killer => {
                assert_eq!(seen.redeliveries, 0, "a crash counts against {seen:?}");
            }
            Event::Letter { seen, .. } => assert_eq!(Some(seen.serial()), history.plan.killer),
            Event::Stopped { .. } => assert!(
                history.crashes < self.crashes,
                "the search takes too many crashes"
            ),
            _ => {}
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, _: &mut Process<'_>) {
        if let Moment::Finished = moment {
            let letters = history.job(0, history.plan.killer.unwrap()).letters;
            assert_eq!((history.crashes, letters), (self.crashes, 1));
        }
    }
}
