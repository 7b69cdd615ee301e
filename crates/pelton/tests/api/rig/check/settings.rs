//! Setting what is already set writes nothing.

use pelton_shard::broker::NEXT_KEY_PREFIX;

use super::Checker;
use crate::rig::event::Moment;
use crate::rig::history::History;
use crate::rig::process::Process;

pub(super) struct Settings;

impl Checker for Settings {
    fn probe(&mut self, moment: &Moment, _: &History<'_>, _: &mut Process<'_>) {
        if let Moment::SetAgain { keys } = moment {
            // The engine can create a dead-letter topic at any time.
            let is_of_letters =
                |it: &String| it.contains("-DLQ") || it.starts_with(NEXT_KEY_PREFIX);
            assert!(
                keys.iter().all(is_of_letters),
                "an unchanged setting writes {keys:?}"
            );
        }
    }
}
