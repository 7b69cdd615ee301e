//! Segments, packs and metadata in a local directory.
//!
//! Buffered writes [usually](super::write_route) run inline. Commits, reads and syncs go to the disk driver; file management and
//! metadata go to the I/O pool. Buffers change owners without being copied.

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use pelton_broker::storage::{DiskDone, DiskError, DiskOp, DiskOpKind, Fill as LogFill, SegmentId};
use pelton_broker::{MetaOp, probe};
use pelton_metrics::{Counter, Counters, ShardMetrics};
use pelton_sys::{
    Access, AnchoredPath, CommitRoute, Completion, DescriptorBudget, Disk, FileId, FileTask, Fill,
    IoFault, Kv, KvBatch, Op, is_on_btrfs,
};
use slab::Slab;

use crate::backend::commit_route::CommitRouter;
use crate::backend::disk_error::to_disk_error;
use crate::backend::file_guard::FileGuard;
use crate::backend::meta_queue::MetaQueue;
use crate::backend::open_packs::OpenPacks;
use crate::backend::write_route::WriteRouter;
use crate::backend::{BackendDone, leftovers};
use crate::health::{FailureKind, FileWatch, Monitor};

/// Approximate limit on the completions reaped per turn.
const COMPLETIONS_PER_TURN_MAX: usize = 256;
/// Bytes read after which a turn takes no more completions. A device often completes all its reads
/// at once, and would sit idle if they were all verified before dispatch asks for the next.
const READ_BYTES_PER_TURN: usize = 192 << 10;
/// Spare segments without which acks would stop on a full disk.
const ACK_SPARES: usize = 2;

/// One shard's files. Operations reach the driver in submission order, and at most one metadata
/// commit is in flight.
#[derive(Debug)]
pub(crate) struct LocalDisk {
    driver: Disk,
    router: CommitRouter,
    pub(super) write_router: WriteRouter,
    /// The folders of all shards, by index.
    folders: Arc<[AnchoredPath]>,
    /// The folder of this shard.
    dir: AnchoredPath,
    guard: FileGuard,
    packs: OpenPacks,
    /// The segment last written to. Those with higher ids are spares.
    active: SegmentId,
    kv: Kv,
    monitor: Arc<Monitor>,
    /// Unfinished operations. The key is the driver's user data.
    operations: Slab<Operation>,
    /// Operations that the driver had no room for, oldest first.
    backlog: VecDeque<(u64, Op)>,
    meta_queue: MetaQueue,
    /// Completions that the driver has returned and no turn has taken yet.
    reaped: VecDeque<Completion>,
    segment_error: Option<String>,
    /// The driver's totals at the last collection.
    collected: [u64; 3],
}

#[derive(Debug)]
struct Operation {
    /// The log's operation id. A metadata commit has 0.
    id: u64,
    kind: Kind,
    submitted_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Commit(SegmentId, CommitRoute),
    Sync(SegmentId),
    Write(SegmentId),
    Read(SegmentId),
    /// Creates or recycles a segment. It is opened on completion, since writes may follow at once.
    Create(SegmentId),
    Store,
    Task,
    Meta,
}

impl LocalDisk {
    /// Every segment in the folder of `shard` must already be open in `driver`, and be known to `files`.
    pub(crate) fn new(
        driver: Disk,
        folders: Arc<[AnchoredPath]>,
        shard: u32,
        files: Arc<FileWatch>,
        kv: Kv,
        monitor: Arc<Monitor>,
    ) -> LocalDisk {
        LocalDisk {
            driver,
            router: CommitRouter::default(),
            write_router: WriteRouter::new(is_on_btrfs(&folders[shard as usize])),
            dir: folders[shard as usize].clone(),
            guard: FileGuard::new(files),
            packs: OpenPacks::new(DescriptorBudget::at_hard_limit(folders.len()).open_packs()),
            folders,
            active: SegmentId(u64::MAX),
            kv,
            monitor,
            operations: Slab::new(),
            backlog: VecDeque::new(),
            meta_queue: MetaQueue::default(),
            reaped: VecDeque::new(),
            segment_error: None,
            collected: [0; 3],
        }
    }

    pub(crate) fn driver(&mut self) -> &mut Disk {
        &mut self.driver
    }

    pub(crate) fn files(&self) -> &Arc<FileWatch> {
        self.guard.watch()
    }

    pub(super) fn kv(&self) -> &Kv {
        &self.kv
    }

    pub(super) fn segment_error(&self) -> Option<&str> {
        self.segment_error.as_deref()
    }

    pub(super) fn has_all_files(&self) -> bool {
        self.guard.has_all_files()
    }

    pub(super) fn remove_leftovers(&self) {
        let paths = self.files().take_leftovers();
        if !paths.is_empty() {
            // The next open finds nothing to replay in a file that is left.
            let _ = leftovers::remove(&self.dir, paths);
        }
    }

    pub(super) fn path_of(&self, segment: SegmentId) -> AnchoredPath {
        self.dir.join(segment.to_string())
    }

    /// Starts an operation. Returns its completion if it ran inline.
    pub(super) fn submit(
        &mut self,
        op: DiskOp,
        now_ns: u64,
        counters: &mut Counters,
    ) -> Option<DiskDone> {
        let DiskOp { id, kind } = match self.guard.admit(op, now_ns) {
            Ok(op) => op,
            Err(refused) => {
                counters.increment(Counter::DiskErrors);
                return Some(refused);
            }
        };
        let path = |segment| self.path_of(segment);
        let (kind, op) = match kind {
            DiskOpKind::Write {
                segment,
                offset,
                buffer,
            } if self.write_router.uses_pool(now_ns) => {
                counters.increment(Counter::DiskWrites);
                self.active = segment;
                let (file, memory) = (FileId(segment.0), buffer);
                (
                    Kind::Write(segment),
                    task(FileTask::Write {
                        file,
                        offset,
                        memory,
                    }),
                )
            }
            DiskOpKind::Write {
                segment,
                offset,
                buffer,
            } => {
                counters.increment(Counter::DiskWrites);
                self.active = segment;
                let result = self
                    .driver
                    .write_at(FileId(segment.0), offset, buffer.as_slice());
                match &result {
                    Ok(bytes) => counters.add(Counter::BytesWritten, *bytes as u64),
                    Err(_) => counters.increment(Counter::DiskErrors),
                }
                let result = result.map_err(|error| self.disk_error("write to", segment, &error));
                let buffer = Some(buffer);
                return Some(DiskDone { id, result, buffer });
            }
            DiskOpKind::Commit {
                segment,
                offset,
                buffer,
            } => {
                counters.increment(Counter::DiskWrites);
                counters.increment(Counter::DiskSyncs);
                self.active = segment;
                let (file, memory) = (FileId(segment.0), buffer);
                let route = self.router.next(memory.len());
                (
                    Kind::Commit(segment, route),
                    Op::Commit {
                        file,
                        offset,
                        memory,
                        route,
                    },
                )
            }
            DiskOpKind::Sync { segment } => {
                counters.increment(Counter::DiskSyncs);
                (
                    Kind::Sync(segment),
                    Op::Sync {
                        file: FileId(segment.0),
                    },
                )
            }
            DiskOpKind::Read {
                segment,
                offset,
                buffer,
                direct,
            } => {
                counters.increment(Counter::DiskReads);
                let len = buffer.len() as u32;
                let (file, memory) = (FileId(segment.0), buffer);
                (
                    Kind::Read(segment),
                    Op::Read {
                        file,
                        offset,
                        len,
                        memory,
                        direct,
                    },
                )
            }
            DiskOpKind::Create {
                segment,
                bytes,
                header,
                fill,
            } => {
                let path = path(segment);
                let fill = match fill {
                    LogFill::Zeros => Fill::Zeros,
                    LogFill::Allocate => Fill::Allocate,
                };
                (
                    Kind::Create(segment),
                    task(FileTask::Create {
                        path,
                        bytes,
                        header,
                        fill,
                    }),
                )
            }
            DiskOpKind::Recycle { from, to, header } => {
                let (from_path, to_path) = (path(from), path(to));
                self.driver.close_file(FileId(from.0));
                (
                    Kind::Create(to),
                    task(FileTask::Recycle {
                        from_path,
                        to_path,
                        header,
                        is_optional: self.spares() >= ACK_SPARES,
                    }),
                )
            }
            DiskOpKind::Prewrite {
                segment,
                offset,
                bytes,
            } => (
                Kind::Task,
                task(FileTask::Prewrite {
                    path: path(segment),
                    offset,
                    bytes,
                }),
            ),
            DiskOpKind::Store {
                segment,
                offset,
                buffer,
            } => {
                let (path, memory) = (path(segment), buffer);
                (
                    Kind::Store,
                    task(FileTask::Append {
                        path,
                        offset,
                        memory,
                    }),
                )
            }
            DiskOpKind::Link { shard, packs } => {
                let source = shard.map_or(&self.dir, |it| &self.folders[it as usize]);
                let paths = packs
                    .into_iter()
                    .map(|(from, to)| (source.join(from.to_string()), path(to)));
                let paths = paths.collect();
                (Kind::Task, task(FileTask::Link { paths }))
            }
            DiskOpKind::Unlink { segment } => {
                let path = path(segment);
                self.packs.remove(segment);
                self.driver.close_file(FileId(segment.0));
                // A move removes many packs, and a sync for each would delay the commits.
                match segment.is_pack() {
                    true => (Kind::Task, task(FileTask::Discard { path })),
                    false => (Kind::Task, task(FileTask::Unlink { path })),
                }
            }
            DiskOpKind::Measure => {
                let (dir, shares) = (self.dir.clone(), self.folders.len());
                (Kind::Task, task(FileTask::Measure { dir, shares }))
            }
            DiskOpKind::DropCache { segment, bytes } => (
                Kind::Task,
                task(FileTask::DropCache {
                    file: FileId(segment.0),
                    bytes,
                }),
            ),
        };
        if matches!(kind, Kind::Commit(..) | Kind::Sync(_)) {
            self.set_sync_began(Some(now_ns));
        }
        if matches!(kind, Kind::Create(_) | Kind::Store | Kind::Task) {
            counters.increment(Counter::DiskTasks);
        }
        self.start(id, kind, op, now_ns);
        None
    }

    pub(super) fn submit_meta(&mut self, op: MetaOp, now_ns: u64) {
        self.meta_queue.push(op);
        self.start_meta(now_ns);
    }

    /// Returns whether there is anything to submit or reap.
    pub(super) fn has_work(&mut self) -> bool {
        !self.reaped.is_empty() || self.driver.work_pending()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.operations.is_empty()
    }

    /// Submits the backlog and appends finished operations to `done`.
    pub(super) fn reap(
        &mut self,
        now_ns: u64,
        metrics: &mut ShardMetrics,
        done: &mut VecDeque<BackendDone>,
    ) {
        while let Some((key, op)) = self.backlog.pop_front() {
            if let Err(op) = self.launch(key, op) {
                self.backlog.push_front((key, op));
                break;
            }
        }
        let backend = self.driver.report().backend;
        self.driver
            .reap(COMPLETIONS_PER_TURN_MAX, |it| self.reaped.push_back(it));
        let report = self.driver.report();
        if report.backend != backend {
            let message = format_args!("io_uring is no longer available, using the {report}");
            self.monitor.report(FailureKind::IoUringFallback, message);
        }
        if !self.reaped.is_empty() {
            self.complete_reaped(READ_BYTES_PER_TURN, now_ns, metrics, done);
            self.start_meta(now_ns);
        }
    }

    /// Waits up to `grace` for the operations in flight. Returns how many did not complete.
    pub(super) fn shutdown(
        &mut self,
        grace: Duration,
        now_ns: u64,
        metrics: &mut ShardMetrics,
        done: &mut VecDeque<BackendDone>,
    ) -> usize {
        let shutdown = self.driver.shutdown(grace, |it| self.reaped.push_back(it));
        self.complete_reaped(usize::MAX, now_ns, metrics, done);
        shutdown.leaked
    }

    pub(super) fn collect_counters(&mut self, counters: &mut Counters) {
        let stats = self.driver.stats();
        let totals = [
            (Counter::Enters, stats.enters_total),
            (Counter::RingOverflows, stats.overflow_total),
            (Counter::ShortTransfers, stats.short_transfers_total),
        ];
        for ((counter, total), collected) in totals.into_iter().zip(&mut self.collected) {
            counters.add(counter, total - mem::replace(collected, total));
        }
    }

    fn set_sync_began(&mut self, began_ns: Option<u64>) {
        self.monitor.set_sync_began(began_ns);
        self.write_router.set_sync_began(began_ns);
    }

    fn disk_error(&self, action: &str, segment: SegmentId, error: &io::Error) -> DiskError {
        let path = self.path_of(segment);
        to_disk_error(error, format!("{action} {}: {error}", path.display()))
    }

    fn start(&mut self, id: u64, kind: Kind, op: Op, submitted_ns: u64) {
        let key = self.operations.insert(Operation {
            id,
            kind,
            submitted_ns,
        }) as u64;
        if !self.backlog.is_empty() {
            self.backlog.push_back((key, op));
        } else if let Err(op) = self.launch(key, op) {
            self.backlog.push_back((key, op));
        }
    }

    /// Passes an operation to the driver, or returns it if there is no room.
    fn launch(&mut self, key: u64, op: Op) -> Result<(), Op> {
        // Opened only now, because a pack may be closed while its read is in the backlog.
        if let Op::Read {
            file: FileId(id), ..
        } = op
            && SegmentId(id).is_pack()
            && let Err(error) = self.packs.open(SegmentId(id), &self.dir, &mut self.driver)
            && let Op::Read { memory, .. } = op
        {
            let (result, memory) = (Err(error), Some(memory));
            self.reaped.push_back(Completion {
                user: key,
                result,
                memory,
            });
            return Ok(());
        }
        self.driver.submit(key, op)
    }

    /// Counts the segments that are ready and not yet written to.
    fn spares(&self) -> usize {
        let files = self.driver.files().map(|file| SegmentId(file.0));
        files
            .filter(|id| *id > self.active && !id.is_pack())
            .count()
    }

    fn start_meta(&mut self, now_ns: u64) {
        let Some(writes) = self.meta_queue.begin() else {
            return;
        };
        let op = task(FileTask::Kv(KvBatch {
            kv: self.kv.clone(),
            writes,
        }));
        self.start(0, Kind::Meta, op, now_ns);
    }

    /// Completes the reaped operations, except for reads beyond `read_bytes_left`.
    fn complete_reaped(
        &mut self,
        mut read_bytes_left: usize,
        now_ns: u64,
        metrics: &mut ShardMetrics,
        done: &mut VecDeque<BackendDone>,
    ) {
        for _ in 0..self.reaped.len() {
            let Some(completion) = self.reaped.pop_front() else {
                break;
            };
            let key = usize::try_from(completion.user).unwrap_or(usize::MAX);
            let Some(operation) = self.operations.get(key) else {
                metrics.counters.increment(Counter::StaleCompletions);
                continue;
            };
            if let Kind::Read(_) = operation.kind {
                if read_bytes_left == 0 {
                    self.reaped.push_back(completion);
                    continue;
                }
                let bytes = completion.result.as_ref().map_or(0, |&bytes| bytes);
                read_bytes_left = read_bytes_left.saturating_sub(bytes);
            }
            let operation = self.operations.remove(key);
            if operation.kind == Kind::Meta {
                let result = completion.result.map(drop).map_err(|it| it.to_string());
                done.extend(self.meta_queue.finish(result).map(BackendDone::Meta));
                continue;
            }
            done.push_back(self.complete(operation, completion, now_ns, metrics));
        }
    }

    fn complete(
        &mut self,
        operation: Operation,
        completion: Completion,
        now_ns: u64,
        metrics: &mut ShardMetrics,
    ) -> BackendDone {
        let Operation { id, kind, .. } = operation;
        let Completion { result, memory, .. } = completion;
        let took_ns = now_ns.saturating_sub(operation.submitted_ns);
        if let Kind::Commit(_, CommitRoute::Ring) = kind {
            self.router.on_ring_commit(took_ns);
        }
        match kind {
            Kind::Commit(..) | Kind::Sync(_) => {
                probe!(commit, result.as_ref().map_or(0, |&bytes| bytes), took_ns);
                metrics.sync.record(took_ns);
                self.set_sync_began(None);
            }
            Kind::Read(_) => metrics.read.record(took_ns),
            _ => {}
        }
        let result = match kind {
            // The log decides whether a short read at the end of a file is an error.
            Kind::Read(_) => match result {
                Err(error) => match IoFault::of(&error) {
                    Some(IoFault::Truncated { got, .. }) => Ok(got),
                    _ => Err(error),
                },
                ok => ok,
            },
            Kind::Create(segment) => result.and_then(|bytes| {
                let path = self.path_of(segment);
                let access = Access::ReadWrite;
                self.driver
                    .open_file(FileId(segment.0), &path, access, true)
                    .map(|()| bytes)
            }),
            Kind::Commit(..) | Kind::Sync(_) | Kind::Write(_) => result,
            Kind::Store | Kind::Task | Kind::Meta => result,
        };
        match (&result, kind) {
            (Ok(bytes), Kind::Read(_)) => {
                metrics.counters.add(Counter::BytesRead, *bytes as u64);
            }
            (Ok(bytes), Kind::Commit(..) | Kind::Write(_) | Kind::Store) => {
                metrics.counters.add(Counter::BytesWritten, *bytes as u64);
            }
            (Ok(_), _) => {}
            (Err(_), _) => metrics.counters.increment(Counter::DiskErrors),
        }
        let result = result.map_err(|error| match kind {
            Kind::Commit(segment, _) => self.disk_error("commit to", segment, &error),
            Kind::Sync(segment) => self.disk_error("sync", segment, &error),
            Kind::Write(segment) => self.disk_error("write to", segment, &error),
            Kind::Read(segment) => self.disk_error("read", segment, &error),
            // These errors already name their file.
            Kind::Create(_) | Kind::Store | Kind::Task | Kind::Meta => {
                to_disk_error(&error, error.to_string())
            }
        });
        if let Kind::Create(_) | Kind::Store | Kind::Task = kind {
            self.guard.complete_task(id, result.is_ok());
        }
        if let Kind::Create(_) = kind {
            self.segment_error = match &result {
                Err(error) if !error.is_full() => Some(error.text.clone()),
                _ => None,
            };
        }
        BackendDone::Disk(DiskDone {
            id,
            result,
            buffer: memory,
        })
    }
}

fn task(task: FileTask) -> Op {
    Op::Task(Box::new(task))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use pelton_rings::PageBuf;

    use crate::backend::layout::{create_shard_dirs, shard_dir};
    use crate::backend::{Backend, Device};

    use super::*;

    #[test]
    fn full_disk_is_recognised_without_an_errno() {
        let error = io::Error::new(io::ErrorKind::StorageFull, "create seg-1: no space");
        assert!(to_disk_error(&error, error.to_string()).is_full());
        let error = io::Error::from_raw_os_error(5);
        assert_eq!(
            to_disk_error(&error, error.to_string()).errno,
            DiskError::EIO
        );
    }

    fn open(dir: &Path, shard: u32) -> LocalDisk {
        let plan = pelton_sys::DiskPlan::decide(pelton_sys::DiskChoice::Pread, 1).unwrap();
        let pool = pelton_sys::IoPool::new(2).unwrap();
        let poller = pelton_sys::Poller::new().unwrap();
        let driver = Disk::open(&plan, &pool, &poller.notifier()).unwrap();
        let kv = Kv::open(&dir.join(format!("kv-{shard}"))).unwrap();
        let dir = AnchoredPath::open(dir).unwrap();
        let folders = create_shard_dirs(&dir, 2).unwrap();
        let folder = folders[shard as usize].clone();
        let files = FileWatch::new(shard_dir(&dir, shard), folder, Arc::default(), pool.calls());
        LocalDisk::new(driver, folders, shard, files, kv, Arc::default())
    }

    #[test]
    fn large_reads_that_finish_together_complete_one_per_turn() {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, mut metrics) = (open(dir.path(), 0), ShardMetrics::new());
        for id in 0..3 {
            let (kind, submitted_ns) = (Kind::Read(SegmentId(1)), 0);
            let user = disk.operations.insert(Operation {
                id,
                kind,
                submitted_ns,
            }) as u64;
            disk.reaped.push_back(Completion {
                user,
                result: Ok(256 << 10),
                memory: None,
            });
        }
        let mut done = VecDeque::new();
        for turn in 1..=3 {
            assert!(disk.has_work());
            disk.reap(0, &mut metrics, &mut done);
            assert_eq!(done.len(), turn);
        }
        assert!(!disk.has_work());
    }

    /// Submits the operations together, and returns their completions in that order.
    fn run(disk: &mut LocalDisk, ops: impl IntoIterator<Item = DiskOpKind>) -> Vec<DiskDone> {
        let (mut metrics, mut done) = (ShardMetrics::new(), VecDeque::new());
        for (id, kind) in (0..).zip(ops) {
            disk.submit(DiskOp { id, kind }, 0, &mut metrics.counters);
        }
        while !disk.operations.is_empty() {
            disk.reap(0, &mut metrics, &mut done);
            std::thread::yield_now();
        }
        let mut done = Vec::from_iter(done.into_iter().map(|done| match done {
            BackendDone::Disk(done) => done,
            other => panic!("{other:?}"),
        }));
        done.sort_by_key(|done| done.id);
        done
    }

    #[test]
    fn linked_packs_are_read_with_few_descriptors() {
        const PACKS: u64 = 5;
        let dir = tempfile::tempdir().unwrap();
        let [mut source, mut target] = [0, 1].map(|shard| open(dir.path(), shard));
        let stores = (0..PACKS).map(|number| {
            let mut buffer = PageBuf::new(4_096);
            buffer.as_mut_slice().fill(number as u8);
            let (segment, offset) = (SegmentId::pack(number), 0);
            DiskOpKind::Store {
                segment,
                offset,
                buffer,
            }
        });
        assert!(
            run(&mut source, stores)
                .iter()
                .all(|it| it.result == Ok(4_096))
        );
        let packs = (0..PACKS)
            .map(|it| (SegmentId::pack(it), SegmentId::pack(10 + it)))
            .collect();
        assert_eq!(
            run(
                &mut target,
                [DiskOpKind::Link {
                    shard: Some(0),
                    packs
                }]
            )[0]
            .result,
            Ok(0)
        );
        // The last one does not exist.
        let unlinks = (0..=PACKS)
            .map(SegmentId::pack)
            .map(|segment| DiskOpKind::Unlink { segment });
        assert!(run(&mut source, unlinks).iter().all(|it| it.result.is_ok()));

        target.packs = OpenPacks::new(2);
        // More than the driver accepts at once.
        let reads = (0..1_200).map(|index| DiskOpKind::Read {
            segment: SegmentId::pack(10 + index % (PACKS + 1)),
            offset: 0,
            buffer: PageBuf::new(4_096),
            direct: true,
        });
        for DiskDone { id, result, buffer } in run(&mut target, reads) {
            let (number, buffer) = (id % (PACKS + 1), buffer.unwrap());
            match result {
                Ok(_) => assert_eq!(buffer.as_slice(), [number as u8; 4_096]),
                Err(error) => assert!(
                    number == PACKS && error.text.contains("000f.pack"),
                    "{error}"
                ),
            }
        }
        assert!(target.driver.files().count() <= 2);
    }

    #[test]
    fn async_failure_names_the_operation_and_file() {
        let dir = tempfile::tempdir().unwrap();
        let disk = open(dir.path(), 0);
        let mut backend = Backend::new(Device::Local(Box::new(disk)));
        let segment = SegmentId(7); // never opened
        let ops = [
            ("sync", DiskOpKind::Sync { segment }),
            (
                "read",
                DiskOpKind::Read {
                    segment,
                    offset: 0,
                    buffer: PageBuf::new(4_096),
                    direct: true,
                },
            ),
            (
                "commit to",
                DiskOpKind::Commit {
                    segment,
                    offset: 0,
                    buffer: PageBuf::new(4_096),
                },
            ),
        ];
        let mut metrics = ShardMetrics::new();
        for (action, kind) in ops {
            backend.submit(DiskOp { id: 1, kind }, 0, &mut metrics);
            backend.flush();
            backend.reap(0, &mut metrics);
            let Some(BackendDone::Disk(done)) = backend.next_completion() else {
                panic!("{action} an unopened file should fail immediately")
            };
            let text = done.result.unwrap_err().text;
            let path = dir.path().join("shard-0/seg-0000000000000007.log");
            let start = format!("{action} {}: ", path.display());
            assert!(text.starts_with(&start), "{text}");
        }
    }
}
