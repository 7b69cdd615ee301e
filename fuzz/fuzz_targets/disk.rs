//! In-memory segments and packs that can be corrupted.

use pelton_storage::fake::Disk;
use pelton_storage::{
    DiskDone, DiskOp, DiskOpKind, Options, PAGE_BYTES, RecoverError, Recovered, Repair, SegmentId,
};

/// Segment files by id. Writes are durable immediately; the simulator covers loss of unsynced data.
#[derive(Debug, Default)]
pub(crate) struct Files(Disk);

impl Files {
    /// Creates a disk with a single segment.
    pub(crate) fn one(bytes: Vec<u8>) -> Files {
        let mut disk = Disk::default();
        disk.insert(SegmentId(1), bytes);
        Files(disk)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (SegmentId, &mut Vec<u8>)> {
        self.0
            .files
            .iter_mut()
            .map(|(&id, file)| (id, &mut file.cached))
    }

    pub(crate) fn carry_out(&mut self, op: DiskOp) -> DiskDone {
        let is_zeroing = matches!(op.kind, DiskOpKind::Prewrite { .. });
        let done = self.0.execute(op);
        // The log may zero corrupted bytes, which the disk takes for blocks.
        assert_eq!(self.0.misuse.take().filter(|_| !is_zeroing), None);
        self.0.files.values_mut().for_each(|file| file.sync_all());
        done
    }

    /// Applies only the first `pages` pages of a write, as a crash might.
    pub(crate) fn tear(&mut self, op: &DiskOp, pages: usize) {
        if let DiskOpKind::Write {
            segment,
            offset,
            buffer,
        }
        | DiskOpKind::Commit {
            segment,
            offset,
            buffer,
        } = &op.kind
            && let Some(file) = self.0.files.get_mut(segment)
        {
            let bytes = buffer.len().min(pages * PAGE_BYTES);
            file.write(*offset as usize, &buffer.as_slice()[..bytes]);
            file.sync_all();
        }
    }

    pub(crate) fn recover(&self, options: &Options) -> Result<Recovered, RecoverError> {
        self.0.recover(options)
    }

    pub(crate) fn repair(&mut self, repairs: &[Repair]) {
        repairs.iter().for_each(|repair| self.0.repair(repair));
    }

    /// Applies one corruption of the kind selected by `code`.
    pub(crate) fn damage(&mut self, [code, segment, place, value]: [u8; 4]) {
        let files = &mut self.0.files;
        let count = files.len();
        let Some(id) = files
            .keys()
            .nth(usize::from(segment) % count.max(1))
            .copied()
        else {
            return;
        };
        let file = &mut files.get_mut(&id).expect("just seen").cached;
        let pages = (file.len() / PAGE_BYTES).max(1);
        let page = usize::from(place) % pages * PAGE_BYTES;
        let rest = file.len().saturating_sub(page);
        match code % 8 {
            // Favor the first 256 bytes of a page, which hold the headers.
            0..=2 => set(
                file,
                page + usize::from(code / 8) * 8 + usize::from(value % 8),
                value,
            ),
            3 => set(
                file,
                page + usize::from(value) * 16 + usize::from(code / 8),
                value,
            ),
            4 => file[page..]
                .iter_mut()
                .take(PAGE_BYTES)
                .for_each(|byte| *byte = 0),
            5 => {
                let from = usize::from(value) % pages * PAGE_BYTES;
                let bytes = PAGE_BYTES.min(rest).min(file.len() - from);
                file.copy_within(from..from + bytes, page);
            }
            6 => file.truncate(page + usize::from(value) % PAGE_BYTES.min(rest.max(1))),
            _ => {
                let file = files.remove(&id).expect("just seen");
                // Delete or rename the file.
                if value % 4 != 0 {
                    files.insert(SegmentId(id.0.wrapping_add(u64::from(value) / 4)), file);
                }
            }
        }
    }

    /// Recomputes all checksums, so that corruption reaches the parsers. Must match the storage
    /// crate's on-disk format.
    pub(crate) fn seal(&mut self) {
        let mut previous = 0;
        for (_, file) in self.iter_mut().filter(|(id, _)| !id.is_pack()) {
            let mut footer = 0;
            for at in (0..file.len().saturating_sub(PAGE_BYTES - 1)).step_by(PAGE_BYTES) {
                match &file[at..at + 4] {
                    b"PSG1" => seal_range(file, at + 4, at + 8, at + 64),
                    b"PBK1" => {
                        put(file, at + 72, previous);
                        let used = usize::try_from(get(file, at + 12)).expect("64 bits");
                        if used >= 8 && used <= file.len() - at {
                            seal_range(file, at + 4, at + 8, at + used);
                        }
                        (previous, footer) = (get(file, at + 4), get(file, at + 4));
                    }
                    b"PTR1" => {
                        put(file, at + 40, footer);
                        seal_range(file, at + 4, at + 8, at + 64);
                    }
                    _ => {}
                }
            }
        }
    }
}

fn set(file: &mut [u8], at: usize, value: u8) {
    if let Some(byte) = file.get_mut(at) {
        *byte = value;
    }
}

fn seal_range(file: &mut [u8], crc_at: usize, from: usize, to: usize) {
    let crc = crc_fast::crc32_iscsi(&file[from..to]);
    put(file, crc_at, crc);
}

fn get(file: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([0, 1, 2, 3].map(|i| file[at + i]))
}

fn put(file: &mut [u8], at: usize, value: u32) {
    file[at..at + 4].copy_from_slice(&value.to_le_bytes());
}
