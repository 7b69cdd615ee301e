//! One member of an active/standby pair: `pair_member NAME NATS_URLS OBJECT_STORE STOP_FILE`.
//!
//! While it is active it continues a sequence of numbers, and prints each receipt. It leaves once
//! `STOP_FILE` exists. With a fifth argument, `bank`, it runs `pair_bank` instead.

#[path = "../bank.rs"]
mod bank;
#[path = "../failed.rs"]
mod failed;
mod pair_bank;

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use pelton::cluster::Pair;
use pelton::error::{ErrorKind, SendError};
use pelton::{Engine, InitialPosition, Topic};

use crate::failed::Failed;

const POLL: Duration = Duration::from_millis(20);

fn main() -> Result<(), Box<dyn Error>> {
    let args = Vec::from_iter(std::env::args().skip(1));
    let [name, servers, store, stop, mode @ ..] = &args[..] else {
        return Err("expected four or five arguments".into());
    };
    let pair = Pair::builder(name, servers.split(','), store).join()?;
    let (stop, mut was_standby) = (Path::new(stop), false);
    while !stop.exists() {
        match pair.wait_until_active(POLL) {
            Some(engine) if mode == ["bank"] => {
                pair_bank::serve(&engine, stop).map_err(|it| it as Box<dyn Error>)?
            }
            Some(engine) => {
                println!("health: {:?}", pair.health());
                serve(&engine, stop)?
            }
            None if was_standby => {}
            None => was_standby = refuses(&pair.engine())?,
        }
    }
    Ok(pair.leave()?)
}

/// Returns false if the engine has become the active one meanwhile.
fn refuses(engine: &Engine) -> Result<bool, Box<dyn Error>> {
    let topic = engine.topic("other").open()?;
    let sent = topic.producer().open()?.send(b"x");
    let refuses = matches!(sent, Err(SendError::NotOwner { .. }))
        && topic
            .subscribe("s")
            .open()
            .failed_with(ErrorKind::NotOwner, "does not own the topic");
    if refuses {
        println!("standby: NotOwner");
    }
    Ok(refuses)
}

fn serve(engine: &Engine, stop: &Path) -> Result<(), Box<dyn Error>> {
    let topic = engine.topic("numbers").open()?;
    topic.create_subscription("keep", InitialPosition::Earliest)?;
    let first = count(engine, &topic)?;
    println!("active with {first}");
    let mut producer = topic.producer().open()?;
    for number in (first..).take_while(|_| !stop.exists()) {
        match producer
            .send(number.to_string().as_bytes())
            .map(|it| it.wait())
        {
            Ok(Ok(_)) => println!("receipt {number}"),
            // The next send has the reason.
            Ok(Err(_)) => {}
            Err(SendError::Fenced { .. }) => {
                let subscribed = topic.subscribe("s").open();
                assert!(
                    subscribed.failed_with(ErrorKind::Fenced, "a newer owner"),
                    "{subscribed:?}"
                );
                println!("deposed: Fenced");
                break;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Checks that the topic holds 0, 1, 2 and so on, and returns the next number.
fn count(engine: &Engine, topic: &Topic) -> Result<u64, Box<dyn Error>> {
    let mut reader = topic.reader(InitialPosition::Earliest).open()?;
    let count = engine
        .metrics()?
        .subscription("numbers", "keep")
        .ok_or("no subscription")?
        .backlog_messages;
    for number in 0..count {
        let entry = reader.read()?;
        let payloads = Vec::from_iter(entry.messages().map(|it| it.payload));
        assert_eq!(payloads, [number.to_string().as_bytes()]);
    }
    Ok(count)
}
