//! Workloads shared by the system call tests and the `targets` benchmark.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use pelton::threading::Idle;
use pelton::{Consumer, Engine, InitialPosition, Producer};

use crate::trace::mark;

pub(crate) const BURST: u64 = 64;
/// Large enough that no segment rolls during a workload.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;
/// A first message of this size makes segments grow to [`SEGMENT_BYTES`] at once.
pub(crate) const FIRST_BYTES: usize = 4 << 20;
/// Segments that a log prepares beside the active one.
const SPARES: usize = 3;
const LONG: Duration = Duration::from_secs(60);

/// Runs `work` once to warm up and once between two marks.
pub(crate) fn measure(mut work: impl FnMut()) {
    work();
    mark();
    work();
    mark();
}

pub(crate) fn memory(idle: Idle) -> Engine {
    let engine = Engine::in_memory().idle(idle).waiting(idle).open();
    engine.expect("an engine in memory opens")
}

pub(crate) fn attach(engine: &Engine) -> (Producer, Consumer) {
    let topic = engine.topic("t").open().expect("the topic opens");
    let consumer = topic.subscribe("s").initial(InitialPosition::Earliest);
    let consumer = consumer.open().expect("the subscription opens");
    let producer = topic.producer().open().expect("the producer attaches");
    (producer, consumer)
}

pub(crate) fn receive(consumer: &mut Consumer) {
    let delivery = consumer.recv_timeout(LONG).expect("the consumer is open");
    delivery.expect("it arrives").ack();
}

/// Sends and receives `messages` messages in bursts on the calling thread.
pub(crate) fn bursts(producer: &mut Producer, consumer: &mut Consumer, messages: u64) {
    for _ in 0..messages / BURST {
        for _ in 0..BURST {
            producer.send([7; 64]).expect("send succeeds");
        }
        for _ in 0..BURST {
            receive(consumer);
        }
    }
}

/// Whether the log in `dir` has prepared its spare segments, so that no background I/O is counted.
pub(crate) fn spares_ready(dir: &Path) -> bool {
    segments_made(&dir.join("shard-0")) > SPARES
}

/// Counts the segment files of full size that have a header.
fn segments_made(dir: &Path) -> usize {
    let files = std::fs::read_dir(dir).expect("the folder of the shard");
    let made = files.filter(|file| {
        let path = file.as_ref().expect("a file").path();
        let is_grown = path.metadata().is_ok_and(|it| it.len() == SEGMENT_BYTES);
        let file = std::fs::OpenOptions::new().read(true).open(path);
        let mut start = [0; 8];
        is_grown
            && file.is_ok_and(|mut file| file.read_exact(&mut start).is_ok() && start != [0; 8])
    });
    made.count()
}
