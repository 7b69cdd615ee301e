//! Recovers a shard's log from its segments and packs at startup.

use std::io;
use std::path::Path;

use pelton_broker::storage::{
    DiskError, Log, Options as LogOptions, RecoverReport, Recovered, Repair, SegmentId,
    SegmentInfo, Truncated, Unwritten,
};
use pelton_ordered::{Entry, OrderedMap};
use pelton_sys::{
    Access, AnchoredPath, Ballasts, Disk, FileId, SegmentFile, own_blocks, take_space, zero_range,
};

use crate::backend::disk_error::to_disk_error;
use crate::backend::layout::{failed, list_segments};
use crate::error::OpenError;
use crate::health::{FailureKind, FileWatch, Monitor};

/// Reads the segments and packs of one folder with blocking I/O, opening each on first use. Only the
/// latest pack stays open.
pub(crate) struct SegmentReader<'a> {
    dir: &'a AnchoredPath,
    files: OrderedMap<SegmentId, SegmentFile>,
}

impl SegmentReader<'_> {
    pub(crate) fn new(dir: &AnchoredPath) -> SegmentReader<'_> {
        SegmentReader {
            dir,
            files: OrderedMap::new(),
        }
    }

    pub(crate) fn read(
        &mut self,
        segment: SegmentId,
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, DiskError> {
        self.open(segment)
            .and_then(|file| file.read_at(offset, into))
            .map_err(|error| to_disk_error(&error, format!("read {segment} at {offset}: {error}")))
    }

    fn open(&mut self, segment: SegmentId) -> io::Result<&SegmentFile> {
        if segment.is_pack() && !self.files.contains_key(&segment) {
            drop(self.files.split_off(&SegmentId::pack(0)));
        }
        Ok(match self.files.entry(segment) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let path = self.dir.join(segment.to_string());
                entry.insert(SegmentFile::open(&path, Access::Read, false)?)
            }
        })
    }
}

/// Recovers the log in `dir`, and applies its repairs in order. `data_dir` has the ballast of the
/// metadata.
pub(crate) fn recover(
    (data_dir, dir): (&AnchoredPath, &AnchoredPath),
    options: LogOptions,
    monitor: &Monitor,
) -> Result<Recovered, OpenError> {
    let segments = list_segments(dir)?;
    let mut reader = SegmentReader::new(dir);
    // A pack is synced before the log refers to it.
    for info in segments.iter().filter(|info| !info.id.is_pack()) {
        drop_cached_pages(&dir.join(info.id.to_string()), monitor)?;
    }
    let mut read = |segment, offset, into: &mut [u8]| reader.read(segment, offset, into);
    let mut recovered =
        Log::recover(options, &segments, &mut read).map_err(|source| OpenError::Recover {
            dir: dir.shown(),
            source,
        })?;
    drop(reader);
    // A killed process may have created a segment without syncing its directory entry.
    dir.sync_dir().map_err(|source| OpenError::Repair {
        path: dir.shown(),
        source,
    })?;
    for truncated in &recovered.truncated {
        restore_length(dir, truncated, monitor)?;
    }
    let unwritten = std::mem::take(&mut recovered.unwritten);
    let (spares, open): (Vec<_>, _) = unwritten.iter().partition(|it| it.is_spare);
    // The repairs overwrite blocks too. After an error this is tried again below, because
    // removing a spare can free some space.
    let owned = own_open_segment((data_dir, dir), &open);
    for repair in &recovered.repairs {
        apply_repair(dir, repair)?;
    }
    for Unwritten { segment, range, .. } in spares {
        let path = dir.join(segment.to_string());
        if let Err(error) = take_space(|| own_blocks(&path, range.clone())) {
            monitor.report(
                FailureKind::DiskError,
                format_args!("{error}; this spare is removed"),
            );
            // The log then tries to create another, and so learns that the disk is full.
            apply_repair(dir, &Repair::Unlink(*segment))?;
            recovered.forget_spare(*segment);
        }
    }
    if let Err(error) = owned.or_else(|_| own_open_segment((data_dir, dir), &open)) {
        monitor.report(
            FailureKind::DiskError,
            format_args!(
                "{error}; a write to it can fail, so make space or delete the copies of the \
                 directory, and open the engine again"
            ),
        );
    }
    Ok(recovered)
}

/// Makes recovery read what the disk has, and not what the page cache has.
///
/// If the kernel fails to write a page back, it keeps the page and counts it as clean. It reports
/// that to one sync only, which may be this one. A log that continued after such a page would be
/// damaged once the cache is gone.
fn drop_cached_pages(path: &AnchoredPath, monitor: &Monitor) -> Result<(), OpenError> {
    // Reading the file reports why it cannot be opened.
    let Ok(file) = SegmentFile::open(path, Access::Read, false) else {
        return Ok(());
    };
    let Err(error) = file.sync_data() else {
        // The error may have gone to the previous run. Some sandboxes refuse this call.
        let _ = file.forget();
        return Ok(());
    };
    monitor.report(
        FailureKind::DiskError,
        format_args!(
            "the disk has not stored the last writes to {} ({error}); the newest entries of Written \
             topics may be lost",
            path.display()
        ),
    );
    file.forget().map_err(failed(path))
}

/// Reports a segment that has been cut short, and extends it with zeros, so that it is reported
/// only once.
fn restore_length(
    dir: &AnchoredPath,
    &Truncated { file, made_bytes }: &Truncated,
    monitor: &Monitor,
) -> Result<(), OpenError> {
    let path = dir.join(file.id.to_string());
    report_truncated(monitor, &path, file.bytes);
    // A file that has lost its header is removed.
    let Some(made_bytes) = made_bytes else {
        return Ok(());
    };
    let extended = (path.open_file(Access::ReadWrite)).and_then(|it| it.set_len(made_bytes));
    let path = path.shown();
    extended.map_err(|source| OpenError::Repair { path, source })
}

/// Counts and logs a file of which only `bytes` are left.
pub(crate) fn report_truncated(monitor: &Monitor, path: &AnchoredPath, bytes: u64) {
    monitor.report(
        FailureKind::FileTruncated,
        format_args!(
            "{} has been cut to {bytes} bytes; any entries in the rest are lost",
            path.display()
        ),
    );
}

/// Makes sure that the rest of the open segment can be written, even with the space of the
/// ballasts. A write that fails would poison the log, and no consumer could then free the disk.
fn own_open_segment(
    (data_dir, dir): (&AnchoredPath, &AnchoredPath),
    open: &[&Unwritten],
) -> io::Result<()> {
    open.iter()
        .try_for_each(|Unwritten { segment, range, .. }| {
            let path = dir.join(segment.to_string());
            Ballasts::new(data_dir, dir, range.end).spend(|| own_blocks(&path, range.clone()))
        })
}

fn apply_repair(dir: &AnchoredPath, repair: &Repair) -> Result<(), OpenError> {
    let (Repair::Zero { segment, .. }
    | Repair::Header { segment, .. }
    | Repair::Sync(segment)
    | Repair::Unlink(segment)) = *repair;
    let path = dir.join(segment.to_string());
    let open = || SegmentFile::open(&path, Access::ReadWrite, false);
    let context = |action: &str, error: io::Error| {
        io::Error::new(
            error.kind(),
            format!("{action} {}: {error}", path.display()),
        )
    };
    let result = match *repair {
        Repair::Zero { offset, bytes, .. } => {
            open().and_then(|file| zero_range(&file, offset, bytes))
        }
        Repair::Header { offset, header, .. } => open().and_then(|file| {
            file.write_all_at(offset, &header)
                .map_err(|error| context("write to", error))?;
            file.sync_data().map_err(|error| context("sync", error))
        }),
        Repair::Sync(_) => {
            open().and_then(|file| file.sync_data().map_err(|error| context("sync", error)))
        }
        Repair::Unlink(_) => match path.remove_file() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(context("unlink", error)),
            _ => dir.sync_dir(),
        },
    };
    let path = path.shown();
    result.map_err(|source| OpenError::Repair { path, source })
}

/// Counts and logs the damage that recovery found.
pub(crate) fn report_recovery(monitor: &Monitor, dir: &Path, report: &RecoverReport) {
    let path = |segment: SegmentId| dir.join(segment.to_string()).display().to_string();
    if let Some((segment, offset)) = report.torn {
        let path = path(segment);
        monitor.report(
            FailureKind::TailCut,
            format_args!("recovery cut an incomplete write from {path} at offset {offset}"),
        );
    }
    for &segment in &report.lost_segments {
        monitor.report(
            FailureKind::DataLost,
            format_args!("{} is missing; its entries are lost", path(segment)),
        );
    }
    if let Some(reached) = report.reached {
        let end = report.end;
        monitor.report(
            FailureKind::DataLost,
            format_args!("the log ends at block {end} but had reached block {reached}"),
        );
    }
}

/// Opens every segment of a shard for reading and writing, sets up its ballasts, and adds its
/// segments and packs to `watch`.
pub(crate) fn open_segments(
    disk: &mut Disk,
    watch: &FileWatch,
    data_dir: &AnchoredPath,
    dir: &AnchoredPath,
    segment_bytes: u64,
) -> Result<(), OpenError> {
    let mut segments = list_segments(dir)?;
    segments.iter().for_each(|info| watch.add(info.id));
    segments.retain(|info| !info.id.is_pack());
    let largest = segments.iter().map(|info| info.bytes).max().unwrap_or(0);
    let ballasts = Ballasts::new(data_dir, dir, largest.min(segment_bytes));
    // A shard without durable topics takes no space.
    if !segments.is_empty() {
        ballasts.restore();
    }
    disk.set_ballasts(ballasts);
    for SegmentInfo { id, .. } in segments {
        let path = dir.join(id.to_string());
        disk.open_file(FileId(id.0), &path, Access::ReadWrite, true)
            .map_err(failed(&path))?;
    }
    Ok(())
}
