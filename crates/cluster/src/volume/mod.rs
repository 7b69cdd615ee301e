//! The files and tables of a logical shard, as its engine sees them.
//!
//! Segments and tables are in the replicated log, and packs in the object store.

mod cache;
mod directories;
mod packs;
#[cfg(test)]
mod tests;
mod writer;

use std::panic::RefUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pelton_shard::broker::storage::{
    DiskDone, DiskError, DiskOp, DiskOpKind, PageBuf, Repair, SegmentId, SegmentInfo,
};
use pelton_shard::{Done, KvWrite, Table, Volume, reply};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use self::cache::Cache;
use self::directories::Directories;
use self::packs::Packs;
use self::writer::Writer;
use crate::error::{Error, Result};
use crate::log::{Log, Manifest, Part, Record, Stream};
use crate::objects::Objects;
use crate::task::boxed;
use crate::threads::DataThreads;

/// How often a shard without an ownership lease looks whether it has one again.
const LEASE_POLL: Duration = Duration::from_millis(5);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ReplicatedVolume(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    runtime: Handle,
    epoch: u64,
    manifest: watch::Receiver<Manifest>,
    writer: Writer,
    cache: Arc<Cache>,
    packs: Packs,
    directories: Directories,
    /// `None` if no lease limits the volume.
    lease_end: watch::Sender<Option<Instant>>,
    log_format: Arc<AtomicU32>,
}

impl ReplicatedVolume {
    /// Fences the log and replays it into a new cache in `dir`.
    pub(crate) async fn open(
        stream: impl Stream + 'static,
        objects: Objects,
        dir: PathBuf,
        threads: DataThreads,
        epoch: u64,
        reached: u64,
    ) -> Result<ReplicatedVolume> {
        let cache = Arc::new(Cache::new(dir));
        let log = Log::open(stream, epoch, reached, |record| cache.apply(record)).await?;
        let packs = Packs::new(objects.clone(), log.manifest());
        let volume = ReplicatedVolume(Arc::new(Inner {
            runtime: threads.bulk,
            epoch,
            manifest: log.manifest(),
            directories: Directories::load(objects, packs.clone()).await?,
            packs,
            writer: Writer::start(log, Arc::clone(&cache), &threads.commits),
            cache,
            lease_end: watch::Sender::new(None),
            log_format: Arc::default(),
        }));
        volume.in_background(async move |it| {
            let (packs, directories) = (&it.0.packs, &it.0.directories);
            let names = packs.list().await;
            tokio::join!(packs.sweep(epoch, &names), directories.maintain(&names));
        });
        Ok(volume)
    }

    /// Returns the number behind [`Volume::log_format`], which is 0 at first.
    pub(crate) fn shared_log_format(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.0.log_format)
    }

    /// Makes the engine pause at `end`, unless this is called again.
    pub(crate) fn set_lease_end(&self, end: Instant) {
        self.0.lease_end.send_replace(Some(end));
    }

    /// Fails all operations, and ends a pause.
    pub(crate) fn close(&self, reason: Error) {
        self.0.writer.close(reason);
    }

    /// Waits until the volume fails or is closed.
    pub(crate) async fn closed(&self) -> Error {
        self.0.writer.closed().await
    }

    /// Returns the last acknowledged sequence of the log.
    pub(crate) fn sequence(&self) -> u64 {
        self.0.writer.sequence()
    }

    /// Returns the age of the append that is waiting for a quorum.
    pub(crate) fn lag(&self) -> Duration {
        self.0.writer.lag()
    }

    async fn append(&self, record: Record) -> Result<()> {
        let (done, appended) = oneshot::channel();
        self.0
            .writer
            .write(vec![record], Box::new(|result| drop(done.send(result))));
        appended.await.unwrap_or(Err(Error::Closed))
    }

    async fn unless_closed<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = work => result,
            reason = self.closed() => Err(reason),
        }
    }

    fn in_background<F: Future<Output = ()> + Send + 'static>(&self, work: impl FnOnce(Self) -> F) {
        let (work, volume) = (work(self.clone()), self.clone());
        self.0.runtime.spawn(boxed(async move {
            let work = async {
                work.await;
                Ok(())
            };
            let _ = volume.unless_closed(work).await;
        }));
    }

    /// Runs an operation on the cluster's threads and waits for it.
    fn block_on<T: Send + 'static, F>(&self, work: impl FnOnce(Self) -> F) -> Result<T, DiskError>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let ((to, from), work) = (reply(), work(self.clone()));
        self.0
            .runtime
            .spawn(boxed(async move { to.send(work.await) }));
        from.wait()
            .unwrap_or(Err(Error::Closed))
            .map_err(to_disk_error)
    }

    async fn store(&self, file: u64, offset: u64, buffer: &PageBuf) -> Result<usize> {
        let (epoch, bytes) = (self.0.epoch, buffer.len() as u64);
        let part = Part {
            epoch,
            file,
            offset,
            bytes,
        };
        self.0
            .packs
            .upload(part, Bytes::copy_from_slice(buffer.as_slice()))
            .await;
        self.append(Record::Part(part)).await?;
        self.0.directories.on_stored(part, buffer.as_slice());
        Ok(buffer.len())
    }

    async fn remove(&self, file: u64) -> Result<()> {
        let parts = self.0.packs.parts(file);
        self.append(Record::Remove { file }).await?;
        self.0.directories.on_removed();
        self.in_background(async move |it| {
            for part in parts {
                it.0.packs.delete(&part.object()).await;
            }
        });
        Ok(())
    }
}

/// Its state changes only on the cluster's threads, which a caller's panic does not unwind.
impl RefUnwindSafe for ReplicatedVolume {}

impl Volume for ReplicatedVolume {
    fn files(&self) -> Vec<SegmentInfo> {
        let manifest = self.0.manifest.borrow();
        let segments = manifest.segments.iter().map(|(id, it)| (id, it.bytes));
        let packs = manifest
            .packs
            .iter()
            .map(|(id, it)| (id, it.last().map_or(0, Part::end)));
        let info = |(&id, bytes)| SegmentInfo {
            id: SegmentId(id),
            bytes,
        };
        segments.chain(packs).map(info).collect()
    }

    fn read(&self, file: SegmentId, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        if !file.is_pack() {
            return self
                .0
                .cache
                .read(file.0, offset, into)
                .map_err(to_disk_error);
        }
        if self.0.directories.read(file.0, offset, into) {
            return Ok(into.len());
        }
        let mut buffer = vec![0; into.len()];
        let (len, buffer) = self.block_on(async move |it| {
            let len = it
                .unless_closed(it.0.packs.read(file.0, offset, &mut buffer))
                .await?;
            Ok((len, buffer))
        })?;
        into.copy_from_slice(&buffer);
        Ok(len)
    }

    fn repair(&self, repair: Repair) -> Result<(), DiskError> {
        self.block_on(async move |it| match repair {
            Repair::Zero {
                segment: SegmentId(file),
                offset,
                bytes,
            } => {
                it.append(Record::Write {
                    file,
                    offset,
                    bytes,
                    data: Bytes::new(),
                })
                .await
            }
            // A cluster extends no block, and its writes are never cut short.
            Repair::Header {
                segment, offset, ..
            } => Err(crate::Error::Damaged(format!(
                "the block at {offset} of {segment} has a bad header"
            ))),
            Repair::Sync(_) => Ok(()),
            Repair::Unlink(file) => it.remove(file.0).await,
        })
    }

    fn submit(&self, DiskOp { id, kind }: DiskOp, done: Done<DiskDone>) {
        let finish = move |result: Result<usize>, buffer| {
            done(DiskDone {
                id,
                result: result.map_err(to_disk_error),
                buffer,
            });
        };
        let (
            this,
            Inner {
                runtime, writer, ..
            },
        ) = (self.clone(), &*self.0);
        let create = |file: SegmentId, bytes, header: &PageBuf| Record::Create {
            file: file.0,
            bytes,
            header: without_padding(header),
        };
        let (records, buffer) = match kind {
            DiskOpKind::Write {
                segment,
                offset,
                buffer,
            }
            | DiskOpKind::Commit {
                segment,
                offset,
                buffer,
            } => {
                let (file, bytes, data) =
                    (segment.0, buffer.len() as u64, without_padding(&buffer));
                (
                    vec![Record::Write {
                        file,
                        offset,
                        bytes,
                        data,
                    }],
                    Some(buffer),
                )
            }
            DiskOpKind::Create {
                segment,
                bytes,
                header,
                ..
            } => (vec![create(segment, bytes, &header)], None),
            DiskOpKind::Recycle { from, to, header } => {
                let bytes = self
                    .0
                    .manifest
                    .borrow()
                    .segments
                    .get(&from.0)
                    .map_or(0, |it| it.bytes);
                (
                    vec![Record::Remove { file: from.0 }, create(to, bytes, &header)],
                    None,
                )
            }
            DiskOpKind::Read {
                segment,
                offset,
                mut buffer,
                ..
            } if !segment.is_pack() => {
                let read = move || {
                    let read = this.0.cache.read(segment.0, offset, buffer.as_mut_slice());
                    // The engine would repeat the read without end, but the next owner has a new cache.
                    finish(read.inspect_err(|it| this.close(it.clone())), Some(buffer));
                };
                return drop(runtime.spawn_blocking(read));
            }
            DiskOpKind::Read {
                segment,
                offset,
                mut buffer,
                ..
            } => {
                return drop(runtime.spawn(boxed(async move {
                    let read = this.0.packs.read(segment.0, offset, buffer.as_mut_slice());
                    finish(this.unless_closed(read).await, Some(buffer));
                })));
            }
            DiskOpKind::Store {
                segment,
                offset,
                buffer,
            } => {
                return drop(runtime.spawn(boxed(async move {
                    let stored = this
                        .unless_closed(this.store(segment.0, offset, &buffer))
                        .await;
                    finish(stored, Some(buffer));
                })));
            }
            DiskOpKind::Unlink { segment } => {
                return drop(runtime.spawn(boxed(async move {
                    finish(this.remove(segment.0).await.map(|()| 0), None);
                })));
            }
            // A write is durable once it completes, and a new segment is all zeros.
            DiskOpKind::Sync { .. }
            | DiskOpKind::Prewrite { .. }
            | DiskOpKind::Measure
            | DiskOpKind::DropCache { .. } => {
                return finish(Ok(0), None);
            }
            DiskOpKind::Link { .. } => {
                return finish(
                    Err(Error::Local(
                        "a topic cannot leave its logical shard".into(),
                    )),
                    None,
                );
            }
        };
        // The first write shows that recovery is over.
        self.0.directories.unload();
        let bytes = buffer.as_ref().map_or(0, PageBuf::len);
        writer.write(
            records,
            Box::new(move |result| finish(result.map(|()| bytes), buffer)),
        );
    }

    fn records(&self, table: Table) -> Vec<(String, Vec<u8>)> {
        let manifest = self.0.manifest.borrow();
        let records = manifest.tables.get(&number_of(table)).into_iter().flatten();
        records
            .map(|(key, value)| (key.clone(), value.to_vec()))
            .collect()
    }

    fn write_records(&self, table: Table, writes: Vec<KvWrite>, done: Done<Result<(), DiskError>>) {
        let writes = writes
            .into_iter()
            .map(|it| (it.key, it.value.map(Bytes::from)))
            .collect();
        let records = vec![Record::Table {
            table: number_of(table),
            writes,
        }];
        self.0.writer.write(
            records,
            Box::new(|result| done(result.map_err(to_disk_error))),
        );
    }

    fn is_closed(&self) -> bool {
        self.0.writer.is_closed()
    }

    fn log_format(&self) -> u32 {
        self.0.log_format.load(Ordering::Relaxed)
    }

    fn wait_for_ownership_lease(&self) {
        let has_ended = || {
            self.0
                .lease_end
                .borrow()
                .is_some_and(|end| end <= Instant::now())
        };
        while has_ended() && !self.is_closed() {
            std::thread::park_timeout(LEASE_POLL);
        }
    }
}

/// The numbers are stored.
fn number_of(table: Table) -> u8 {
    match table {
        Table::Engine => 0,
        Table::Server => 1,
    }
}

/// A block is padded to whole pages, which is most of a small commit.
fn without_padding(buffer: &PageBuf) -> Bytes {
    let bytes = buffer.as_slice();
    let len = bytes
        .iter()
        .rposition(|&byte| byte != 0)
        .map_or(0, |last| last + 1);
    Bytes::copy_from_slice(&bytes[..len])
}

fn to_disk_error(error: Error) -> DiskError {
    DiskError {
        errno: DiskError::EIO,
        text: error.to_string(),
    }
}
