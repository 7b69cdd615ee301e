//! Reduces the number of shards of a directory, before the engine is opened.
//!
//! An engine with the old number moves the topics of the surplus shards, and those are then removed.
//! Each move is atomic and the shards go last, so after a crash the directory opens with any number.

use std::time::Duration;

use pelton_broker::{TOPIC_PREFIX, TopicRecord};
use pelton_ordered::OrderedMap;
use pelton_sys::log;

use crate::backend::layout::Records;
use crate::backend::simulated::World;
use crate::error::OpenError;
use crate::event_loop::idle::Idle;
use crate::lifecycle::driver::Driver;
use crate::lifecycle::options::EngineOptions;
use crate::lifecycle::runtime::Runtime;
use crate::lifecycle::start::Resources;
use crate::placement::routes::Routes;
use crate::port::{Control, MoveError, MoveRecord, MoveTopic, ReplyFrom, reply};

/// Rounds in which no topic moves before giving up. A move can time out on a busy disk.
const FUTILE_ROUNDS_MAX: u32 = 3;
const SHUTDOWN_WAIT: Duration = Duration::from_secs(60);

/// Reduces the `found` shards to those of `options`. `open` returns a driver if it is simulated.
pub(super) fn shrink(
    options: &EngineOptions,
    found: usize,
    world: Option<&World>,
    open: impl Fn(EngineOptions) -> Result<(Runtime, Option<Driver>), OpenError>,
) -> Result<(), OpenError> {
    let asked = options.shards;
    let mut wide = EngineOptions {
        shards: found,
        idle: Idle::Park,
        pin: false,
        cpus: None,
        ..options.clone()
    };
    // The limit may be too small to divide among all shards. Only two of them work at a time.
    let share = (options.memory.limit).map(|bytes| bytes.div_ceil(asked as u64));
    wide.memory.limit = share.map(|bytes| bytes.saturating_mul(found as u64));
    log!(
        INFO,
        "shrinking",
        "moving the topics of {found} shards to {asked}"
    );
    let (mut has_opened, mut futile_rounds) = (false, 0);
    loop {
        // Read again after each round: expiring messages can create a dead-letter topic on any shard.
        let (resources, records) = match &wide.dir {
            Some(dir) => Resources::open(dir, &wide)?,
            None => (
                Resources::default(),
                world.map_or_else(Vec::new, World::records),
            ),
        };
        let surplus = topics_beyond(&records, asked)?;
        // Only recovery shows that a log holds nothing that the metadata has lost.
        if surplus.is_empty() && has_opened {
            return resources.remove_shards(asked..found);
        }
        drop(resources);
        let (runtime, mut driver) = open(wide.clone())?;
        has_opened = true;
        // The shard that would own the topic if it were new.
        let routes = Routes::new(asked as u32, OrderedMap::new());
        let (home, reason) = (
            |topic: &str| routes.shard_of(topic),
            "its shard is being removed",
        );
        let (moved, failure) = move_all(&surplus, home, reason, &runtime, &mut driver);
        match &mut driver {
            Some(driver) => drop(driver.shutdown(SHUTDOWN_WAIT)),
            None => drop(runtime.shutdown(SHUTDOWN_WAIT, false)),
        }
        futile_rounds += u32::from(moved == 0);
        if let Some(why) = failure.filter(|_| futile_rounds >= FUTILE_ROUNDS_MAX) {
            return Err(OpenError::Shrink { found, asked, why });
        }
    }
}

/// Returns the names of the topics that are not on the first `shards` shards.
fn topics_beyond(records: &Records, shards: usize) -> Result<Vec<String>, OpenError> {
    let mut names = Vec::new();
    for (key, value) in records
        .iter()
        .filter(|(key, _)| key.starts_with(TOPIC_PREFIX))
    {
        let record = TopicRecord::decode(key, value)?;
        names.extend((record.shard as usize >= shards).then_some(record.name));
    }
    Ok(names)
}

/// Moves each topic to its `home`. Returns how many moved, and why the first of the others did not.
pub(super) fn move_all(
    topics: &[String],
    home: impl Fn(&str) -> u32,
    reason: &str,
    runtime: &Runtime,
    driver: &mut Option<Driver>,
) -> (usize, Option<String>) {
    for (moved, topic) in topics.iter().enumerate() {
        let (to, from) = reply();
        let request = Control::Move(MoveTopic {
            topic: topic.clone(),
            to: home(topic),
            reason: reason.to_owned(),
            reply: to,
        });
        // A request that is not accepted is dropped, which ends the wait.
        drop(runtime.handle(runtime.shard_of(topic)).control(request));
        let closed = || {
            Err(MoveError::EngineClosed {
                topic: topic.clone(),
            })
        };
        if let Err(error) = wait(from, driver).unwrap_or_else(closed) {
            return (moved, Some(error.to_string()));
        }
    }
    (topics.len(), None)
}

type Moved = Result<MoveRecord, MoveError>;

fn wait(reply: ReplyFrom<Moved>, driver: &mut Option<Driver>) -> Option<Moved> {
    let Some(driver) = driver else {
        return reply.wait().ok();
    };
    loop {
        let work = driver.run_once();
        let moved = reply.try_take().ok()?;
        if moved.is_some() || work.items == 0 && !work.more && !driver.park(Duration::MAX) {
            return moved;
        }
    }
}
