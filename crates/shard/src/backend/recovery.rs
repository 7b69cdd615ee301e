//! Recovers a shard's log from its segments and packs at startup.

use std::io;
use std::path::Path;

use pelton_broker::storage::{
    DiskError, Log, Options as LogOptions, RecoverReport, Recovered, Repair, SegmentId, SegmentInfo,
};
use pelton_ordered::{Entry, OrderedMap};
use pelton_sys::{Access, AnchoredPath, Disk, FileId, Reserves, SegmentFile, zero_range};

use crate::backend::disk_error::to_disk_error;
use crate::backend::layout::{TAIL_FILE, failed, list_segments};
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

/// Recovers the log in `dir` and applies its repairs in order.
pub(crate) fn recover(dir: &AnchoredPath, options: LogOptions) -> Result<Recovered, OpenError> {
    let segments = list_segments(dir)?;
    let mut reader = SegmentReader::new(dir);
    // A pack is synced before the log refers to it.
    for info in segments.iter().filter(|info| !info.id.is_pack()) {
        let path = dir.join(info.id.to_string());
        // After a failed sync the page cache can hold data that the disk lacks. Best effort.
        let file = SegmentFile::open(&path, Access::Read, false);
        let _ = file.and_then(|file| file.sync_data().and_then(|()| file.forget()));
    }
    let mut read = |segment, offset, into: &mut [u8]| reader.read(segment, offset, into);
    let recovered =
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
    for repair in &recovered.repairs {
        apply_repair(dir, repair)?;
    }
    Ok(recovered)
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

/// Counts and logs the entries of a tail file that could not be replayed.
pub(crate) fn report_replay(monitor: &Monitor, dir: &Path, discarded: u64) {
    if discarded > 0 {
        monitor.report(
            FailureKind::TailCut,
            format_args!(
                "recovery discarded {discarded} entries of {}, because earlier ones were lost",
                dir.join(TAIL_FILE).display()
            ),
        );
    }
}

/// Opens every segment of a shard for reading and writing, sets up its reserves, and adds its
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
    let reserves = Reserves::new(data_dir, dir, largest.min(segment_bytes));
    // A shard without durable topics takes no space.
    if !segments.is_empty() {
        reserves.restore();
    }
    disk.set_reserves(reserves);
    for SegmentInfo { id, .. } in segments {
        let path = dir.join(id.to_string());
        disk.open_file(FileId(id.0), &path, Access::ReadWrite, true)
            .map_err(failed(&path))?;
    }
    Ok(())
}
