//! What `pelton peek` shows. The other checks would find a message that it consumed, or an attempt that it
//! used.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::Position;
use pelton_control::report::peek::backlogs;

use super::ledger::Ledger;
use super::process::{PATIENCE, Process};

/// Checks that a peek is answered, in order, and has only messages that were sent.
pub(super) fn check(process: &mut Process, topic: &str, ledger: &Ledger) {
    let target = process.engine.control_target();
    let mut peek = pin!(backlogs(&target, topic, None, 100));
    let clock = process.engine.clock();
    let began_ns = clock.now_ns();
    let all = loop {
        if let Poll::Ready(all) = peek.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            break all.unwrap();
        }
        let waited = Duration::from_nanos(clock.now_ns() - began_ns + 1_000);
        assert!(waited < PATIENCE, "a peek is never answered");
        process.driver.run_for(waited / 8);
    };
    for backlog in all {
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
            if let Some(sent) = ledger.stored.get(&position) {
                let key = message.key.as_ref().map(|it| it.to_bytes());
                assert_eq!(key, Some(sent.key.to_le_bytes().into()), "{message:?}");
            }
        }
    }
}
