//! Opens, copies and stops an engine.

use std::mem::MaybeUninit;
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::{Builder, Engine};

use crate::arguments::{Pairs, Text, required};
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::options;
use crate::status::pelton_status::{self, *};

/// A running engine. Threads can share it.
#[derive(Debug)]
pub struct pelton_engine(pub(crate) Engine);

fn open(
    builder: Builder,
    options: Pairs,
    out: Option<&mut MaybeUninit<Box<pelton_engine>>>,
) -> Outcome {
    let out = required(out, "engine")?;
    let engine = options::apply(options::ENGINE, builder, options)?.open()?;
    out.write(Box::new(pelton_engine(engine)));
    Ok(())
}

/// Opens or creates the data directory `dir`, and starts the engine's threads. Returns `PELTON_BUSY`
/// if another engine has the directory.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_open(
    dir: Text,
    options: Pairs,
    engine: Option<&mut MaybeUninit<Box<pelton_engine>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        open(Engine::builder(dir.path("dir")?), options, engine)
    })
}

/// Starts an engine that uses no disk.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_open_in_memory(
    options: Pairs,
    engine: Option<&mut MaybeUninit<Box<pelton_engine>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || open(Engine::in_memory(), options, engine))
}

/// Commits queued sends and acks, and stops the engine. Calls that wait on other threads return.
///
/// Blocks for at most `timeout_ns`, plus 2 seconds for disk I/O in flight. Returns `PELTON_UNKNOWN` if
/// work was left, a memory topic had a backlog, or a send has failed unseen. All handles must still be
/// closed.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_shutdown(
    engine: Option<&pelton_engine>,
    timeout_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let engine = &required(engine, "engine")?.0;
        let report = engine.shutdown(Duration::from_nanos(timeout_ns));
        if report.clean {
            return Ok(());
        }
        // In a forked child the report only lists the shards as running. A request names the cause.
        match engine.begin_topics().try_take() {
            Some(Err(error)) if error.kind() == ErrorKind::Forked => Err(Failure::new(
                PELTON_CLOSED,
                "this process was forked, and only the parent can shut its engine down",
            )),
            _ => Err(Failure::new(PELTON_UNKNOWN, report)),
        }
    })
}

/// Frees the handle. If the engine still runs, this shuts it down with a timeout of 5 seconds.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_close(engine: Option<Box<pelton_engine>>) {
    release(engine);
}

/// Writes a consistent copy of the data directory to the new directory `to`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_backup(
    engine: Option<&pelton_engine>,
    to: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        required(engine, "engine")?.0.backup(to.path("to")?)?;
        Ok(())
    })
}

/// Deletes a topic with its messages. Returns `PELTON_BUSY` while it has producers or consumers.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_engine_delete_topic(
    engine: Option<&pelton_engine>,
    name: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let engine = &required(engine, "engine")?.0;
        Ok(engine.delete_topic(name.utf8("name")?)?)
    })
}
