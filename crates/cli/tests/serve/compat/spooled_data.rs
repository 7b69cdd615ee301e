//! A directory that a crash has left with entries in the spools of both durabilities.

use std::path::Path;
use std::process::Command;

use pelton::{Engine, InitialPosition, Message, inspect};

use super::{open, unpack_from};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;
use crate::spooling::{only_in_spools, spool_files, until_spooled};

const TOPICS: [&str; 2] = ["written", "synced"];
/// The messages of each topic, and how many of all those are only in spools.
const MESSAGES: [u64; 2] = [42, 42];
const SPOOLED: u64 = 9;

fn text(number: u64) -> String {
    number.to_string().repeat(number as usize % 7 + 1)
}

/// Calls `freeze` with the directory while the shard of its engine takes no turn.
pub(super) fn write(freeze: impl FnOnce(&Path)) {
    let data = tempfile::tempdir().unwrap();
    let builder = Engine::builder(data.path()).segment_bytes(256 << 10);
    let engine = builder.open().unwrap();
    let mut producers = TOPICS.map(|name| {
        let topic = open(&engine, name);
        (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
        (topic.producer().open().unwrap(), 0)
    });
    let store = |(producer, sent): &mut (pelton::Producer, u64)| {
        let text = text(*sent);
        let message = Message::new(&text).key("k").id(&text);
        producer.send_message(message).unwrap().wait().unwrap();
        *sent += 1;
    };
    for producer in &mut producers {
        until_spooled(&engine, || store(producer));
    }
    let _held = only_in_spools(&engine, || producers.iter_mut().for_each(store));
    println!("messages: {:?}", producers.each_ref().map(|it| it.1));
    freeze(data.path());
}

#[test]
fn the_entries_of_spools_are_replayed() {
    let data = unpack_from("format-6", "spooled");
    assert_eq!(spool_files(data.path()).len(), 2);
    let report = inspect::verify(data.path()).unwrap();
    assert_eq!(report.shards[0].leftovers.entries, SPOOLED);
    let engine = Engine::builder(data.path()).open().unwrap();
    let stats = engine.stats().unwrap();
    let notes = stats.shards[0].notes.join("\n");
    assert!(
        notes.contains(&format!("replayed {SPOOLED} entries")),
        "{notes}"
    );
    for (name, messages) in TOPICS.into_iter().zip(MESSAGES) {
        assert_eq!(
            stats.subscription(name, "s").unwrap().backlog_entries,
            messages
        );
        let mut consumer = open(&engine, name).subscribe("s").open().unwrap();
        for number in 0..messages {
            let delivery = consumer.recv().unwrap();
            assert_eq!(delivery.payload(), text(number).as_bytes());
            assert_eq!(delivery.first().key, Some(&b"k"[..]));
            delivery.ack();
        }
    }
}

#[test]
fn the_commands_show_the_entries_of_spools_and_their_damage() {
    let data = unpack_from("format-6", "spooled");
    let run = |verb| {
        let mut command = Command::new(pelton_testkit::binary());
        let output = command
            .args(["log", verb])
            .arg(data.path())
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat());
        (output.status.success(), text.unwrap())
    };
    let (is_sound, text) = run("verify");
    assert!(
        is_sound && text.contains(&format!("will move {SPOOLED} entries")),
        "{text}"
    );
    let (is_whole, text) = run("dump");
    assert!(is_whole && text.matches(" ledger ").count() as u64 == MESSAGES[0] + MESSAGES[1]);

    let spool = data.path().join("shard-0/spool-synced-0");
    std::fs::write(&spool, &std::fs::read(&spool).unwrap()[..1 << 20]).unwrap();
    for (is_sound, text) in ["verify", "dump"].map(run) {
        assert!(
            !is_sound && text.contains("spool-synced-0 has been cut"),
            "{text}"
        );
    }
    assert!(run("repair").0 && run("verify").0);
}
