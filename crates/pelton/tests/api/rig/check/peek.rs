//! `pelton peek` is answered, in order, and shows only messages that were sent. The other checkers
//! would find a message that it consumed, or an attempt that it used.

use std::collections::BTreeMap;

use pelton::Position;
use pelton_control::report::peek::{Query, backlogs};

use super::Checker;
use crate::rig::event::{Moment, Outcome};
use crate::rig::history::History;
use crate::rig::process::Process;

pub(super) struct Peek;

impl Checker for Peek {
    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        let Moment::Peek { topic } = *moment else {
            return;
        };
        let all = history.topics[topic]
            .entries
            .iter()
            .map(|&it| &history.entries[it]);
        let all = all.filter(|it| {
            it.partition == 0 && !matches!(it.outcome, Outcome::Refused(_) | Outcome::Duplicate(_))
        });
        // Entries without a known position are under `None`.
        let sent = BTreeMap::from_iter(all.map(|it| (it.position.filter(|_| !it.may_be_lost), it)));
        let has_others = history.topics[topic].has_copies || sent.contains_key(&None);
        let (target, name) = (
            process.engine.control_target(),
            process.topics[topic].parts[0].name().to_owned(),
        );
        let query = Query {
            count: 100,
            ..Query::default()
        };
        for backlog in process
            .wait(backlogs(&target, &name, None, &query))
            .unwrap()
        {
            let mut previous = None;
            for message in backlog.messages {
                let (first, second) = message.id.split_once(':').unwrap();
                let position = Position {
                    ledger: first.parse().unwrap(),
                    entry: second.parse().unwrap(),
                };
                let place = Some((position, message.batch_index));
                assert!(
                    std::mem::replace(&mut previous, place) < place,
                    "{message:?}"
                );
                assert!(
                    message.started_unix_ms.is_none() || message.state == "delivered",
                    "{message:?}"
                );
                let waits_for_time = matches!(&*message.state, "delayed" | "backing off");
                assert!(
                    message.due_unix_ms.is_some() || !waits_for_time,
                    "{message:?}"
                );
                let key = message.key.as_ref().map(|it| it.to_bytes());
                match sent.get(&Some(position)) {
                    Some(sent) => assert_eq!(
                        key,
                        sent.key.map(|it| it.to_le_bytes().into()),
                        "{message:?}"
                    ),
                    None => assert!(has_others, "nobody has sent {message:?}"),
                }
            }
        }
    }
}
