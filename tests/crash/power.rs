//! A loop-mounted file system that simulates power cuts and thin provisioning.
//!
//! A power cut stops the process and copies the backing file, which lacks the unflushed data. The
//! copy is then mounted in place of the original and replays its journal.
//!
//! A thin disk has a sparse backing file in a small tmpfs. Once that is full, writes to new blocks
//! fail with EIO. Requests are limited to one page, because the loop device reports a short write
//! to the backing file as complete (observed on Linux 6.18).

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use pelton_testkit::{Signal, send_signal};

/// Size of the backing file, enough for a few runs.
const DISK_BYTES: u64 = 256 << 20;

/// The smallest XFS.
const XFS_BYTES: u64 = 300 << 20;

/// How long an unmounted file system may stay alive in the mount namespaces of other tests.
const RELEASE_LIMIT: Duration = Duration::from_secs(600);

/// A size-limited tmpfs mount.
pub(crate) struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    /// Mounts a tmpfs of `bytes` bytes.
    pub(crate) fn new(bytes: u64) -> Result<Self, String> {
        if let Some(why) = LoopDisk::missing() {
            return Err(why.to_owned());
        }
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).map_err(|e| e.to_string())?;
        let size = format!("size={bytes}");
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(dir.path()))?;
        Ok(Self(dir))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Unmount lazily, because the engine may still have files open.
        let _ = run(Command::new("umount").arg("-l").arg(self.0.path()));
    }
}

pub(crate) struct LoopDisk {
    work: tempfile::TempDir,
    mount: PathBuf,
    /// Whether the backing file is in its own tmpfs.
    thin: bool,
    is_xfs: bool,
}

impl LoopDisk {
    /// Returns the reason why loop mounts are unavailable, if they are.
    fn missing() -> Option<&'static str> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let is_root = status
            .lines()
            .any(|line| line.starts_with("Uid:") && line.contains("\t0\t0"));
        if !is_root {
            Some("needs root to mount a loop file")
        } else if !Path::new("/dev/loop-control").exists() {
            Some("needs loop devices, and there is no /dev/loop-control")
        } else {
            None
        }
    }

    /// Creates and mounts a fully provisioned disk.
    pub(crate) fn new() -> Result<Self, String> {
        Self::with("ext4")
    }

    /// Like [`LoopDisk::new`], with `ext4` or `xfs`.
    pub(crate) fn with(file_system: &str) -> Result<Self, String> {
        Self::make(None, file_system)
    }

    /// Creates a disk that reports [`DISK_BYTES`] but can store only `bytes`.
    pub(crate) fn thin(bytes: u64) -> Result<Self, String> {
        Self::make(Some(bytes), "ext4")
    }

    /// Creates a disk with `ext4` or `xfs` that works until [`LoopDisk::fail_new_writes`].
    pub(crate) fn breakable(file_system: &str) -> Result<Self, String> {
        let disk = Self::make(Some(XFS_BYTES + (1 << 20)), file_system)?;
        let length = std::fs::metadata(disk.image())
            .map_err(|e| e.to_string())?
            .len();
        run(Command::new("fallocate")
            .args(["-l", &length.to_string()])
            .arg(disk.image()))?;
        Ok(disk)
    }

    fn make(thin_bytes: Option<u64>, file_system: &str) -> Result<Self, String> {
        let work = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).map_err(|e| e.to_string())?;
        if let Some(bytes) = thin_bytes {
            run(Command::new("mount")
                .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"])
                .arg(work.path()))?;
        }
        let disk = Self {
            mount: work.path().join("mount"),
            work,
            thin: thin_bytes.is_some(),
            is_xfs: file_system == "xfs",
        };
        std::fs::create_dir(&disk.mount).map_err(|e| e.to_string())?;
        let image = std::fs::OpenOptions::new()
            .create_new(true)
            .write(true)
            .open(disk.image());
        let (bytes, options) = match file_system {
            "xfs" => (XFS_BYTES, "-q"),
            // Disable lazy initialization, which would write in the background. Use whole pages,
            // and leave room beside the journal on a thin disk.
            _ => (
                DISK_BYTES,
                "-q -F -E lazy_itable_init=0,lazy_journal_init=0 -b 4096 -J size=8",
            ),
        };
        image
            .and_then(|file| file.set_len(bytes))
            .map_err(|e| e.to_string())?;
        run(Command::new(format!("mkfs.{file_system}"))
            .args(options.split(' '))
            .arg(disk.image()))?;
        disk.mount_image()?;
        if disk.thin {
            disk.limit_requests()?;
        }
        Ok(disk)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }

    fn image(&self) -> PathBuf {
        self.work.path().join("disk.img")
    }

    fn copy(&self, number: usize) -> PathBuf {
        self.work.path().join(format!("cut-{number}.img"))
    }

    fn mount_image(&self) -> Result<(), String> {
        // XFS refuses a copy of a disk whose lazy unmount has not ended.
        let options = if self.is_xfs { "loop,nouuid" } else { "loop" };
        run(Command::new("mount")
            .args(["-o", options])
            .arg(self.image())
            .arg(&self.mount))
    }

    /// Remounts read-only (`ro`) or writable (`rw`).
    pub(crate) fn remount(&self, mode: &str) {
        run(Command::new("mount")
            .args(["-o", &format!("remount,{mode}")])
            .arg(&self.mount))
        .expect("it is mounted");
    }

    /// Fully provisions a thin disk and mounts it again.
    pub(crate) fn heal(&self) {
        run(Command::new("mount")
            .args(["-o", &format!("remount,size={}", 2 * DISK_BYTES)])
            .arg(self.work.path()))
        .expect("a tmpfs grows");
        self.mount_again();
    }

    /// Unmounts the disk, which empties the page cache, and mounts it.
    #[allow(
        clippy::disallowed_methods,
        reason = "no event reports that a loop device is free"
    )]
    pub(crate) fn mount_again(&self) {
        run(Command::new("umount").arg(&self.mount)).expect("the disk is not in use");
        // A mount namespace that another test has created meanwhile has a copy of the mount. Until
        // it ends, the file system stays alive, and a new mount would get it with all its caches.
        let start = Instant::now();
        while self.device_name().is_some() {
            let is_in_time = start.elapsed() < RELEASE_LIMIT;
            assert!(is_in_time, "another mount namespace keeps the disk mounted");
            std::thread::sleep(Duration::from_millis(20));
        }
        self.mount_image().expect("the journal replays");
        self.limit_requests().expect("the limit can be set");
    }

    fn limit_requests(&self) -> Result<(), String> {
        let limit = self.device().join("queue/max_sectors_kb");
        std::fs::write(&limit, "4").map_err(|e| format!("write {}: {e}", limit.display()))
    }

    /// Makes writes to the unused blocks of `files` fail, as on a thin volume that is full.
    /// The file system's own blocks still work. Removing the returned file ends that.
    pub(crate) fn fail_new_writes(&self, files: &[PathBuf]) -> PathBuf {
        self.write_back();
        let image = std::fs::OpenOptions::new()
            .read(true)
            .open(self.image())
            .expect("it exists");
        let has_data = |&block: &u64| {
            let mut bytes = [0; 4_096];
            image
                .read_exact_at(&mut bytes, block * 4_096)
                .expect("it is readable");
            bytes != [0; 4_096]
        };
        for (first, last) in files.iter().flat_map(|it| extents_of(it)) {
            let unused = (first..=last).rfind(has_data).map_or(first, |it| it + 1);
            let [offset, bytes] = [unused, last + 1 - unused].map(|it| (it * 4_096).to_string());
            let mut punch = Command::new("fallocate");
            punch.args(["--punch-hole", "--offset", &offset, "--length", &bytes]);
            if unused <= last {
                run(punch.arg(self.image())).expect("a tmpfs has holes");
            }
        }
        crate::faults::fill(self.work.path())
    }

    /// Has the kernel write its page cache back, as it does by itself after some time. Like that,
    /// it leaves any error to the next sync of the file.
    pub(crate) fn write_back(&self) {
        let _may_fail = run(Command::new("sync").arg("-f").arg(&self.mount));
    }

    /// Stops the process and snapshots the disk.
    pub(crate) fn cut(&self, child: &Child) {
        send_signal(child, Signal::SIGSTOP);
        self.save(0);
    }

    /// Keeps what a power cut would leave now, under a number.
    pub(crate) fn save(&self, number: usize) {
        // Retry if a write during the copy made it inconsistent.
        loop {
            let before = self.writes();
            // Copy sparsely, or the first sync after the cut would wait for the whole file.
            run(Command::new("cp")
                .arg("--sparse=always")
                .args([self.image(), self.copy(number)]))
            .expect("the disk is copied");
            if self.writes() == before {
                return;
            }
        }
    }

    /// Returns the name of the loop device, which exists for as long as the file system is mounted.
    fn device_name(&self) -> Option<String> {
        let mut list = Command::new("losetup");
        list.args(["--noheadings", "--output", "NAME", "--associated"]);
        let output = list.arg(self.image()).output().expect("losetup runs");
        let path = String::from_utf8_lossy(&output.stdout);
        path.trim().strip_prefix("/dev/").map(str::to_owned)
    }

    /// Returns the loop device's sysfs directory.
    fn device(&self) -> PathBuf {
        Path::new("/sys/block").join(self.device_name().expect("the disk is mounted"))
    }

    /// Returns the loop device's write counters.
    fn writes(&self) -> Vec<String> {
        let stat = std::fs::read_to_string(self.device().join("stat"));
        let stat = stat.expect("the loop device is there");
        let fields: Vec<_> = stat.split_whitespace().map(str::to_owned).collect();
        // Writes completed, sectors written, requests in flight, flushes completed.
        [4, 6, 8, 15].map(|at| fields[at].clone()).to_vec()
    }

    /// Replaces the disk with the snapshot. The process must have exited.
    pub(crate) fn swap(&self) {
        self.restore(0);
    }

    /// Replaces the disk with one that was [saved](LoopDisk::save).
    pub(crate) fn restore(&self, number: usize) {
        // Unmount lazily, because the kernel may still be cancelling the process's I/O.
        run(Command::new("umount").arg("-l").arg(&self.mount)).expect("it is mounted");
        std::fs::rename(self.copy(number), self.image()).expect("the copy is there");
        self.mount_image().expect("the journal replays");
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let tmpfs = self.thin.then_some(self.work.path());
        for mounted in [Some(self.mount.as_path()), tmpfs].into_iter().flatten() {
            if let Err(error) = run(Command::new("umount").arg("-l").arg(mounted)) {
                eprintln!("{error}");
            }
        }
    }
}

/// Returns the first and the last block of each of a file's extents on its disk.
fn extents_of(file: &Path) -> Vec<(u64, u64)> {
    let listed = Command::new("filefrag")
        .args(["-e", "-b4096"])
        .arg(file)
        .output();
    let listed = String::from_utf8(listed.expect("filefrag runs").stdout).expect("text");
    // An extent's line is like "0: 0.. 255: 5174.. 5429: 256:".
    let extent = |line: &str| {
        let (first, last) = line.split(':').nth(2)?.split_once("..")?;
        Some((first.trim().parse().ok()?, last.trim().parse().ok()?))
    };
    listed.lines().filter_map(extent).collect()
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command
        .output()
        .map_err(|error| format!("{command:?} failed: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!(
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    ))
}
