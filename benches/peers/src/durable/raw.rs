//! The disk's own limit: a write and an fdatasync by the sending thread.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::client::{IN_FLIGHT, Producer, Sequence};
use crate::workload::{Histogram, Peer};

const PAGE_BYTES: usize = 4_096;
const FILE_BYTES: usize = 4 << 20;

/// A file that is overwritten in a cycle, so that a sync has no metadata to write.
pub struct Raw {
    file: File,
    offset: usize,
    buffer: Vec<u8>,
    messages: u64,
}

impl Raw {
    pub fn create(dir: &Path) -> Result<Raw> {
        let file = File::create(dir.join("raw"))?;
        for offset in (0..FILE_BYTES).step_by(PAGE_BYTES) {
            file.write_all_at(&[1; PAGE_BYTES], offset as u64)?;
        }
        file.sync_all()?;
        Ok(Raw {
            file,
            offset: 0,
            buffer: Vec::new(),
            messages: 0,
        })
    }
}

impl Producer for Raw {
    fn push(&mut self, _: u64, message: &[u8]) {
        self.buffer.extend_from_slice(message);
        self.messages += 1;
    }

    fn receipts(&mut self) -> Result<u64> {
        let bytes = self.buffer.len().next_multiple_of(PAGE_BYTES);
        self.buffer.resize(bytes, 0);
        if self.offset + bytes > FILE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(&self.buffer, self.offset as u64)?;
        self.file.sync_data()?;
        self.offset += bytes;
        self.buffer.clear();
        Ok(std::mem::take(&mut self.messages))
    }
}

impl Peer for Raw {
    fn label(&self) -> String {
        "write + fdatasync, no server".to_owned()
    }

    fn latency(&mut self, duration: Duration) -> Result<Histogram> {
        Sequence::default().latency(self, duration)
    }

    fn throughput(&mut self, duration: Duration) -> Result<f64> {
        Sequence::default().throughput(self, IN_FLIGHT, duration)
    }
}
