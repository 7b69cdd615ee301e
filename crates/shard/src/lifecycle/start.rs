//! Builds a shard. This runs on the shard's own thread, because an io_uring is bound to the thread
//! that created it.

use std::fmt::Debug;
use std::ops::Range;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use pelton_broker::storage::{Log, Options as LogOptions, RecoverError, RecoverReport, Recovered};
use pelton_broker::{
    Broker, Isolation, Now, Options as BrokerOptions, TOPIC_PREFIX, TopicRecord, join_amendments,
};
use pelton_ordered::OrderedSet;
use pelton_sys::{
    AnchoredPath, CpuReservation, DirLock, Disk, DiskPlan, IoPool, Kv, Poller, SpinVerdict, log,
    pin, pool_threads,
};

use crate::backend::huge_pages::PoolPages;
use crate::backend::layout::{
    META_FILE, Records, count_shards, create_shard_dirs, failed, lacks_metadata, lock_dir,
    shard_dir,
};
use crate::backend::leftovers::{self, Leftovers};
use crate::backend::local::LocalDisk;
use crate::backend::prepare::prepare_files;
use crate::backend::recovery::{open_segments, recover, report_recovery};
use crate::backend::replicated::{self, ReplicatedDisk};
use crate::backend::simulated::World;
use crate::backend::spools::SpoolMaker;
use crate::backend::{Backend, Device, high_water, tail_file};
use crate::error::OpenError;
use crate::event_loop::frontend::schema_version;
use crate::event_loop::idle::Parker;
use crate::health::{FailureKind, FileWatch};
use crate::lifecycle::options::EngineOptions;
use crate::observe::Observer;
use crate::observe::recorder::FlightRecorder;
use crate::port::Shared;
use crate::trace::StallAlarm;
use crate::turn::{Links, Shard};

/// The name of a removed shard's folder while it is deleted. The engine ignores hidden files.
const REMOVED_DIR: &str = ".removed-shard";

/// Everything needed to build one shard.
#[derive(Debug)]
pub(crate) struct ShardConfig {
    pub(crate) links: Links,
    pub(super) options: EngineOptions,
    pub(super) records: Records,
    pub(super) spin: SpinVerdict,
    /// The CPU to pin the thread to.
    pub(super) cpu: Option<usize>,
    pub(super) notes: Vec<String>,
    pub(super) alarm: Option<StallAlarm>,
    pub(super) isolation: Isolation,
}

/// A value that lives as long as an engine runs. See [`Runtime::attach`](crate::Runtime::attach).
pub trait Attachment: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {}

/// Resources shared by all shards and released when the last one exits.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    /// Declared first, so that it is gone when the directory is unlocked.
    attached: OnceLock<Box<dyn Attachment>>,
    data_dir: Option<DataDir>,
    cpus: CpuReservation,
}

#[derive(Debug)]
struct DataDir {
    path: AnchoredPath,
    /// The folder of each shard.
    folders: Arc<[AnchoredPath]>,
    plan: DiskPlan,
    kv: Arc<Kv>,
    pool: IoPool,
    /// Declared last, so that it is released last.
    lock: Option<DirLock>,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // That write could land on the data of the next engine, so the directory stays locked until the
        // process exits.
        if self.pool.has_abandoned_write() {
            std::mem::forget(self.lock.take());
        }
    }
}

impl Resources {
    /// Locks a data directory and loads its metadata.
    pub(super) fn open(
        dir: &Path,
        options: &EngineOptions,
    ) -> Result<(Resources, Records), OpenError> {
        let (dir, lock) = lock_dir(dir, options.shards)?;
        let dir = &dir;
        discard_removed(dir);
        let plan = DiskPlan::decide(options.disk, options.shards)?;
        let path = dir.join(META_FILE);
        if lacks_metadata(dir, options.shards) {
            return Err(OpenError::NoMetadata { path: path.shown() });
        }
        // The first open creates the shards' folders after the store, and before it writes a record.
        let kv = match count_shards(dir)? {
            0 => Kv::open_unused(&path),
            _ => Kv::open_at(&path),
        };
        let kv = kv.map_err(OpenError::metadata)?;
        let mut records = join_amendments(kv.load().map_err(OpenError::Metadata)?);
        for shard in lost_shards(dir, options.shards, &records)? {
            let reached = high_water::load(&records, options.shards)[shard as usize];
            if !options.log.accept_loss {
                return Err(lost_shard_error(shard_dir(dir, shard).shown(), reached));
            }
            if reached == 0 {
                // Once the folder exists, only a mark makes recovery report the loss.
                high_water::store(&kv, shard, 1).map_err(OpenError::Metadata)?;
                records = join_amendments(kv.load().map_err(OpenError::Metadata)?);
            }
        }
        let folders = create_shard_dirs(dir, options.shards)?;
        let pool = IoPool::new(pool_threads(options.shards)).map_err(OpenError::Pool)?;
        let data_dir = Some(DataDir {
            path: dir.clone(),
            folders,
            plan,
            kv: Arc::new(kv),
            pool,
            lock: Some(lock),
        });
        let resources = Resources {
            data_dir,
            ..Resources::default()
        };
        Ok((resources, records))
    }

    /// Removes shards that own no topic. If this is interrupted, the shards that remain are whole.
    pub(super) fn remove_shards(&self, shards: Range<usize>) -> Result<(), OpenError> {
        let Some(DataDir { path, kv, .. }) = &self.data_dir else {
            return Ok(());
        };
        // A mark without its log would look like data loss once the shard is added again. The
        // shard's next key stays, because its subscriptions keep their keys on other shards.
        high_water::remove(kv, shards.clone()).map_err(OpenError::Metadata)?;
        for shard in shards.rev() {
            let folder = shard_dir(path, shard as u32);
            let renamed = folder.rename(&path.join(REMOVED_DIR));
            renamed
                .and_then(|()| path.sync_dir())
                .map_err(failed(&folder))?;
            discard_removed(path);
        }
        Ok(())
    }

    pub(super) fn attach(&self, value: Box<dyn Attachment>) {
        self.attached
            .set(value)
            .expect("an engine has one attachment");
    }

    pub(super) fn with_cpus(self, cpus: CpuReservation) -> Resources {
        Resources { cpus, ..self }
    }

    /// Returns the CPU of each shard, or none if they are not pinned.
    pub(super) fn cpus(&self) -> &[usize] {
        self.cpus.cpus()
    }

    /// Returns the metadata of the data directory, for as long as that is open.
    pub(super) fn metadata(&self) -> Option<Weak<Kv>> {
        self.data_dir.as_ref().map(|dir| Arc::downgrade(&dir.kv))
    }

    pub(super) fn disk_plan(&self) -> Option<&DiskPlan> {
        self.data_dir.as_ref().map(|dir| &dir.plan)
    }
}

/// Returns those of the first `shards` that own a topic and have no folder. A crash cannot cause
/// this: a folder is synced before its shard stores a topic, and removed after the last has left.
/// An empty folder proves nothing, because a topic is stored before the first segment is created.
fn lost_shards(
    dir: &AnchoredPath,
    shards: usize,
    records: &Records,
) -> Result<OrderedSet<u32>, OpenError> {
    let is_absent = |&shard: &u32| matches!(shard_dir(dir, shard).try_exists(), Ok(false));
    let absent = OrderedSet::from_iter((0..shards as u32).filter(is_absent));
    let mut lost = OrderedSet::new();
    for (key, value) in records {
        if !absent.is_empty() && key.starts_with(TOPIC_PREFIX) {
            let shard = TopicRecord::decode(key, value)?.shard;
            if absent.contains(&shard) {
                lost.insert(shard);
            }
        }
    }
    Ok(lost)
}

/// Describes the loss of a folder whose log had `reached` a block, or 0 if it has no mark.
fn lost_shard_error(dir: PathBuf, reached: u64) -> OpenError {
    match reached {
        0 => OpenError::NoShard { dir },
        _ => OpenError::Recover {
            dir,
            source: RecoverError::Short { found: 0, reached },
        },
    }
}

/// Deletes the folder of a removed shard, if there is one. The next open tries again after an error.
fn discard_removed(dir: &AnchoredPath) {
    let _ = dir.join(REMOVED_DIR).remove_all();
}

impl ShardConfig {
    /// Pins the current thread, recovers the log and opens the disk driver.
    pub(crate) fn build(mut self, resources: &Resources) -> Result<Shard, OpenError> {
        self.pin_thread();
        let poller = self.create_poller()?;
        let log_options = self.options.log.clone();
        if let Some(replica) = self.options.replica.clone() {
            let recovered = replicated::recover(&replica, log_options)?;
            self.report(Path::new(""), &recovered.report);
            let mut broker = self.restore_broker(recovered)?;
            // A shard that has lost its ownership stops taking turns, but could not stop such appends.
            broker.disable_tails();
            let monitor = Arc::clone(&self.links.shared.monitor);
            let disk = ReplicatedDisk::new(replica, monitor, poller.notifier());
            return Ok(self.assemble(poller, broker, Device::Replicated(Box::new(disk))));
        }
        let Some(data) = &resources.data_dir else {
            let broker = self.create_broker(Log::in_memory(log_options), false);
            return Ok(self.assemble(poller, broker, Device::Memory));
        };
        let shard = self.links.shared.index;
        let dir = &data.folders[shard as usize];
        if self.options.mapped_tail {
            tail_file::check_folder(dir)?;
        }
        let log_options = LogOptions {
            huge_pages: Some(Arc::new(PoolPages(data.pool.calls()))),
            room_bytes: pelton_sys::room_bytes(dir, data.folders.len()).ok(),
            ..log_options
        };
        let (mut recovered, kept) = self.recover_with_leftovers(data, &poller, log_options)?;
        let (end, mark) = (recovered.report.end, self.options.log.reached);
        if self.options.log.prepare {
            let backend = Backend::new(Device::Local(Box::new(self.open_disk(data, &poller)?)));
            prepare_files(&mut recovered.log, backend, dir);
        }
        let mut disk = self.open_disk(data, &poller)?;
        (self.notes).push(format!("shard {shard}: {}", disk.driver().report()));
        match kept {
            Some(kept) => (kept.paths()).for_each(|it| _ = disk.files().add_leftover(it)),
            None => self.add_files_for_senders(data, &mut recovered.log, disk.files())?,
        }
        let broker = self.restore_broker(recovered)?;
        let keeps_mark = end < mark && high_water::awaits_erasure(broker.log());
        if end > mark {
            high_water::raise(&data.kv, shard, end).map_err(OpenError::Metadata)?;
        } else if end < mark && !keeps_mark {
            high_water::store(&data.kv, shard, end).map_err(OpenError::Metadata)?;
        }
        let shard = self.assemble(poller, broker, Device::Local(Box::new(disk)));
        Ok(shard.with_stale_mark(keeps_mark))
    }

    /// Lets senders store entries themselves: in spools, and in the tail file if that is asked for.
    fn add_files_for_senders(
        &self,
        data: &DataDir,
        log: &mut Log,
        watch: &Arc<FileWatch>,
    ) -> Result<(), OpenError> {
        let folder = &data.folders[self.links.shared.index as usize];
        log.spooling().enable(Box::new(SpoolMaker {
            folder: folder.clone(),
            shards: data.folders.len(),
            watch: Arc::clone(watch),
            monitor: Arc::clone(&self.links.shared.monitor),
            pool: data.pool.calls(),
            clock: self.options.clock.clone(),
        }));
        match self.options.mapped_tail {
            true => tail_file::map(folder, log, watch, self.options.log.lock_memory),
            false => Ok(()),
        }
    }

    /// Recovers the shard's log, with the entries that a crash has left in its tail file and its spools. Also returns
    /// those files if they are still needed.
    fn recover_with_leftovers(
        &mut self,
        data: &DataDir,
        poller: &Poller,
        options: LogOptions,
    ) -> Result<(Recovered, Option<Leftovers>), OpenError> {
        let (index, monitor) = (
            self.links.shared.index,
            Arc::clone(&self.links.shared.monitor),
        );
        let dir = &data.folders[index as usize];
        let mut recovered = recover((&data.path, dir), options.clone(), &monitor)?;
        self.report(&dir.shown(), &recovered.report);
        let Some(files) = Leftovers::read(dir)? else {
            return Ok((recovered, None));
        };
        // The files continue the end of the log. If the loss of that is accepted, so is theirs.
        if recovered.report.reached.is_none() {
            let loaded = files.load(&mut recovered.log);
            if !options.accept_loss {
                files.check_whole(&loaded)?;
            }
            files.report(&loaded, &monitor);
            if loaded.entries > 0 {
                let disk = Device::Local(Box::new(self.open_disk(data, poller)?));
                let is_stored = files.replay(&mut recovered.log, Backend::new(disk))?;
                drop(recovered);
                recovered = recover((&data.path, dir), options, &monitor)?;
                if !is_stored {
                    files.keep(&mut recovered.log)?;
                    (self.notes).push(format!("the replay of shard {index} waits for disk space"));
                    return Ok((recovered, Some(files)));
                }
            }
            (self.notes).push(format!("shard {index} replayed {} entries", loaded.entries));
        }
        leftovers::remove(dir, files.paths())?;
        Ok((recovered, None))
    }

    /// Opens the files of the shard's recovered log.
    fn open_disk(&self, data: &DataDir, poller: &Poller) -> Result<LocalDisk, OpenError> {
        let Shared { index, monitor, .. } = &*self.links.shared;
        let (shard, dir) = (*index, &data.folders[*index as usize]);
        let mut driver = Disk::open(&data.plan, &data.pool, &poller.notifier())
            .map_err(|source| OpenError::Start { shard, source })?;
        let files = FileWatch::new(
            shard_dir(&data.path, shard),
            dir.clone(),
            Arc::clone(monitor),
            data.pool.calls(),
        );
        files.add_store(&data.kv);
        let segment_bytes = self.options.log.segment_bytes;
        open_segments(&mut driver, &files, &data.path, dir, segment_bytes)?;
        let (folders, kv) = (Arc::clone(&data.folders), Kv::clone(&data.kv));
        let monitor = Arc::clone(monitor);
        Ok(LocalDisk::new(driver, folders, shard, files, kv, monitor))
    }

    /// Builds a shard whose log is recovered from a simulated disk.
    pub(super) fn build_simulated(mut self, world: World) -> Result<Shard, OpenError> {
        let poller = self.create_poller()?;
        let recovered = world.recover(self.options.log.clone())?;
        self.report(Path::new(""), &recovered.report);
        let broker = self.restore_broker(recovered)?;
        Ok(self.assemble(poller, broker, Device::Simulated(world)))
    }

    fn pin_thread(&mut self) {
        let Some(cpu) = self.cpu else { return };
        let Shared { index, monitor, .. } = &*self.links.shared;
        let notes = &mut self.notes;
        match pin(cpu) {
            Ok(()) => notes.push(format!("shard {index} is pinned to CPU {cpu}")),
            Err(error) => {
                let note = format!("shard {index} is not pinned to CPU {cpu}: {error}");
                monitor.report(FailureKind::PinFailed, format_args!("{note}"));
                notes.push(note);
            }
        }
    }

    fn create_poller(&self) -> Result<Poller, OpenError> {
        let shard = self.links.shared.index;
        let poller = Poller::new().map_err(|source| OpenError::Start { shard, source })?;
        let _ = self.links.shared.notifier.set(poller.notifier());
        Ok(poller)
    }

    fn report(&mut self, dir: &Path, report: &RecoverReport) {
        let Shared { index, monitor, .. } = &*self.links.shared;
        self.notes
            .push(format!("shard {index} recovered: {report:?}"));
        report_recovery(monitor, dir, report);
    }

    fn create_broker(&self, mut log: Log, durable: bool) -> Broker {
        log.set_memory_limits(&self.links.shared.memory.budget().log);
        let engine = &self.options;
        let options = BrokerOptions {
            shard: self.links.shared.index,
            shards: engine.shards as u32,
            dispatch_rate: engine.dispatch_rate,
            durable,
            max_unacked_messages: engine.max_unacked_messages,
            read_retention: engine.read_retention,
            reread_ms: 10 * 60_000,
            unclaimed_bytes_max: BrokerOptions::default().unclaimed_bytes_max,
            acked_tail_entries: engine.acked_tail_entries,
            tail_entries: engine.tail_entries,
            format: engine.format,
            // A call to another node carries one letter.
            letter_kind: engine.replica.is_none().then_some(schema_version),
        };
        let mut broker = Broker::new(log, options);
        broker.share_isolation(self.isolation.clone());
        broker
    }

    fn restore_broker(&self, recovered: Recovered) -> Result<Broker, OpenError> {
        let now = Now {
            mono_ns: self.options.clock.now_ns(),
            wall_ms: self.options.clock.wall_ms(),
        };
        let opened_us = self.options.log.opened_us.unwrap_or(u64::MAX);
        if self.options.is_durable() && recovered.log.next_ledger() > opened_us {
            log!(
                WARN,
                "clock_behind",
                "the system clock is behind the ledger ids of shard {}: if its data was restored \
                 or repaired, restart the consumers, which may drop new messages as duplicates",
                self.links.shared.index
            );
        }
        let mut broker = self.create_broker(recovered.log, true);
        for lost in broker.restore(&self.records, &recovered.cursors, now)? {
            let (topic, subscription) = (lost.topic, lost.name);
            if !self.options.log.accept_loss {
                return Err(OpenError::OldMetadata {
                    topic,
                    subscription,
                });
            }
            self.links.shared.monitor.report(
                FailureKind::DataLost,
                format_args!("{META_FILE} lacks subscription {subscription:?} of {topic:?}; its backlog is lost"),
            );
        }
        Ok(broker)
    }

    fn assemble(self, poller: Poller, mut broker: Broker, device: Device) -> Shard {
        let parker = Parker::new(self.options.idle, self.spin, poller);
        let now_ns = self.options.clock.now_ns();
        let is_recording = self.options.flight_recorder || self.alarm.is_some();
        if is_recording {
            broker.watch_slow_messages(now_ns);
        }
        let recorder = is_recording.then(|| FlightRecorder::new(now_ns, self.alarm));
        Shard::new(
            self.links,
            self.options.clock,
            broker,
            Backend::new(device),
            parker,
            Observer::new(now_ns, self.notes, recorder),
        )
    }
}
