//! Local metadata: a small durable key-value store (redb) in one file.

mod checked;
mod creation;

use std::fmt;
use std::fs::File;
use std::io;
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::backends::InMemoryBackend;
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
};

use self::checked::CheckedFile;
use crate::fs::anchored::{Access, AnchoredPath, FileStatus, Inode};
use crate::fs::ballast::{Ballast, is_full, take_space};
use crate::fs::overwrite::unshare;
use crate::syscall::with_path;

const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");
/// A small cache suffices: records are a few hundred bytes and are read once, at startup.
const CACHE_BYTES: usize = 4 << 20;
/// The digits of a `u64`.
const COUNTER_BYTES_MAX: usize = 20;

/// A durable map from strings to bytes. Clones share the store; the last one closes it.
#[derive(Clone)]
pub struct Kv(Arc<Shared>);

struct Shared {
    path: AnchoredPath,
    /// The file that `path` led to when the store was opened.
    inode: Inode,
    /// Keeps another file from getting that inode while `database` is closed.
    _file: File,
    opener: Opener,
    ballast: Ballast,
    /// `None` after an error, until the file has been reopened.
    database: Mutex<Option<Database>>,
}

static WRITE_FAILURES: AtomicU64 = AtomicU64::new(0);

type Opener = fn(File) -> Result<Database, redb::Error>;

/// One change of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvWrite {
    /// The key.
    pub key: String,
    /// The new value; `None` removes the key.
    pub value: Option<Vec<u8>>,
}

impl Kv {
    /// Like [`Kv::open_at`], for a directory that is not open yet.
    ///
    /// # Errors
    /// As [`Kv::open_at`].
    pub fn open(path: &Path) -> io::Result<Self> {
        let anchored = AnchoredPath::of_file(path);
        Self::open_at(&anchored.map_err(|error| with_path("open metadata", path, &error))?)
    }

    /// Opens or creates the store at `path`. A new one gets its name only when it is complete.
    ///
    /// # Errors
    /// `InvalidData` if the file is corrupt or not a store; it is left unchanged. Also fails on I/O
    /// errors or if another process has it open. The message includes the path.
    pub fn open_at(path: &AnchoredPath) -> io::Result<Self> {
        if let Some(why) = find_damage(read_file("open metadata", path)?) {
            let path = path.display();
            let text =
                format!("open metadata {path}: damaged, or not a Pelton metadata store ({why})");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Self::open_with(path, |file| {
            let mut builder = redb::Builder::new();
            builder.set_cache_size(CACHE_BYTES);
            Ok(builder.create_with_backend(CheckedFile::new(file)?)?)
        })
    }

    /// Like [`Kv::open_at`], for a store that the caller knows to have never had a record. It is created
    /// again if a crash has interrupted its creation in place, which is how version 0.5.0 created all.
    ///
    /// Such a file looks like a store that was overwritten with zeros, so its contents alone do not show that.
    ///
    /// # Errors
    /// As [`Kv::open_at`].
    pub fn open_unused(path: &AnchoredPath) -> io::Result<Self> {
        creation::discard_unfinished(path, &read_file("open metadata", path)?)
            .map_err(|error| with_path("open metadata", &path.shown(), &error))?;
        Self::open_at(path)
    }

    fn open_with(path: &AnchoredPath, opener: Opener) -> io::Result<Self> {
        let draft = creation::draft_of(path);
        let open = || -> Result<Database, redb::Error> {
            if let Some(draft) = &draft {
                let _left_by_a_crash_or_a_full_disk = draft.remove_file();
            }
            let database = opener(draft.as_ref().unwrap_or(path).open_or_create()?)?;
            // Create the table so that `load` needs no special case for a new store.
            let mut transaction = database.begin_write()?;
            transaction.set_two_phase_commit(true);
            transaction.open_table(META)?;
            transaction.commit()?;
            if let Some(draft) = &draft {
                draft.rename_new(path)?;
            }
            Ok(database)
        };
        let fresh = !path.exists();
        let ballast = Ballast::for_metadata(&path.parent());
        let open = || open().map_err(|error| failed("open metadata", path, &error));
        let database = ballast.spend(open, || false)?;
        if fresh {
            path.parent().sync_dir()?;
        }
        // A copy of the directory may share the blocks, and each commit on a full disk would then use up
        // some of the ballast. That is also what happens if this fails. redb has locked the file by now.
        if let Ok(file) = path.open_file(Access::ReadWrite) {
            let _ = take_space(|| unshare(&file, 0..file.metadata()?.len()));
        }
        let file = path.open_with(rustix::fs::OFlags::PATH);
        let file = file.map_err(|error| with_path("open metadata", &path.shown(), &error))?;
        Ok(Self(Arc::new(Shared {
            path: path.clone(),
            inode: FileStatus::of(&file)?.inode,
            _file: file,
            opener,
            ballast,
            database: Mutex::new(Some(database)),
        })))
    }

    /// Returns the path of the store's file.
    #[must_use]
    pub fn path(&self) -> &AnchoredPath {
        &self.0.path
    }

    /// Returns the file that the store has open.
    #[must_use]
    pub fn inode(&self) -> Inode {
        self.0.inode
    }

    /// Returns all pairs in key order.
    ///
    /// # Errors
    /// If the store cannot be read; `InvalidData` if the file has been damaged since it was opened.
    pub fn load(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        self.0
            .access("read metadata", read_all, |it| read_all(it).ok())
    }

    /// Applies `writes` atomically and durably. Blocks for two syncs, so shards run it on the pool
    /// ([`FileTask::Kv`](crate::FileTask)).
    ///
    /// On a full disk it uses [`Ballast::for_metadata`]. New keys get only half of that, so that
    /// records can still be changed and removed.
    ///
    /// # Errors
    /// If the commit fails. The store is unchanged and accepts writes again once the cause is
    /// fixed. `InvalidData` if the file has been damaged, deleted or replaced since it was opened.
    pub fn apply(&self, writes: &[KvWrite]) -> io::Result<()> {
        let ballast = &self.0.ballast;
        let result = ballast.spend(|| self.commit(writes), || self.adds_key(writes));
        result.inspect_err(|error| {
            WRITE_FAILURES.fetch_add(1, Ordering::Relaxed);
            crate::log!(ERROR, "metadata_write_failed", "{error}");
        })
    }

    /// Returns whether `writes` would change nothing, or false if the store cannot be read.
    #[must_use]
    pub fn reflects(&self, writes: &[KvWrite]) -> bool {
        let is_reflected = |it: &Database| is_applied(it, writes).unwrap_or(false);
        self.0.check_in_place("read metadata").is_ok()
            && self.0.lock().as_ref().is_some_and(is_reflected)
    }

    /// Returns how often [`Kv::apply`] has failed, for all stores of this process.
    #[must_use]
    pub fn write_failures() -> u64 {
        WRITE_FAILURES.load(Ordering::Relaxed)
    }

    /// Returns false if the store cannot be read, because reopening it may need space too.
    fn adds_key(&self, writes: &[KvWrite]) -> bool {
        let open = self.0.lock();
        let read = open.as_ref().and_then(|it| it.begin_read().ok());
        let Some(table) = read.and_then(|it| it.open_table(META).ok()) else {
            return false;
        };
        let is_new = |it: &KvWrite| matches!(table.get(it.key.as_str()), Ok(None));
        writes.iter().any(|it| it.value.is_some() && is_new(it))
    }

    fn commit(&self, writes: &[KvWrite]) -> io::Result<()> {
        self.0.check_in_place("write metadata")?;
        // A transaction that has failed may turn out to have committed.
        let recover = |it: &Database| is_applied(it, writes).ok()?.then_some(());
        self.0
            .access("write metadata", |it| write(it, writes), recover)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Option<Database>> {
        self.database.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `operation`. After an I/O error redb rejects all others, so the file is then reopened and
    /// `recover` may still find the result.
    fn access<T>(
        &self,
        what: &str,
        operation: impl FnOnce(&Database) -> Result<T, redb::Error>,
        recover: impl FnOnce(&Database) -> Option<T>,
    ) -> io::Result<T> {
        let mut open = self.lock();
        let database = open.take().map_or_else(|| self.reopen(what), Ok)?;
        let error = match operation(open.insert(database)) {
            Ok(value) => return Ok(value),
            Err(error) => failed(what, &self.path, &error),
        };
        *open = None;
        match self.reopen(what) {
            Ok(database) => recover(open.insert(database)).ok_or(error),
            Err(damage) if damage.kind() == io::ErrorKind::InvalidData => Err(damage),
            Err(_) => Err(error),
        }
    }

    /// Fails if the file is no longer at its path, because the next open would not find its records.
    fn check_in_place(&self, what: &str) -> io::Result<()> {
        match self.path.find_loss(Some(self.inode)) {
            Some(loss) => Err(self.damaged(what, &format!("it has been {loss}"))),
            None => Ok(()),
        }
    }

    fn damaged(&self, what: &str, why: &str) -> io::Error {
        let text = format!(
            "{what} {}: damaged while in use ({why}); stop, then restore the directory from a \
             backup or run `pelton log repair`",
            self.path.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    fn reopen(&self, what: &str) -> io::Result<Database> {
        self.check_in_place(what)?;
        let bytes = read_file(what, &self.path)?;
        // Opening such a file would replace all records by an empty store.
        let lost = bytes
            .is_empty()
            .then(|| "it is missing or empty".to_owned());
        if let Some(why) = lost.or_else(|| find_damage(bytes)) {
            return Err(self.damaged(what, &why));
        }
        let open = || (self.opener)(self.path.open_file(Access::ReadWrite)?);
        open().map_err(|error| failed(what, &self.path, &error))
    }
}

fn read_all(database: &Database) -> Result<Vec<(String, Vec<u8>)>, redb::Error> {
    let table = database.begin_read()?.open_table(META)?;
    let mut pairs = Vec::new();
    for pair in table.iter()? {
        let (key, value) = pair?;
        pairs.push((key.value().to_owned(), value.value().to_vec()));
    }
    Ok(pairs)
}

fn write(database: &Database, writes: &[KvWrite]) -> Result<(), redb::Error> {
    let mut transaction = database.begin_write()?;
    // Sync the pages before the header that points to them. Otherwise a disk or power failure may
    // persist only the header, and redb 4.6 cannot open a file with a zeroed root page.
    transaction.set_two_phase_commit(true);
    {
        let mut table = transaction.open_table(META)?;
        for write in writes {
            // If a value keeps its size, redb copies its leaf without splitting it. A counter would
            // then rewrite a large neighbour with every change.
            if write
                .value
                .as_ref()
                .is_some_and(|it| it.len() <= COUNTER_BYTES_MAX)
            {
                table.insert(write.key.as_str(), [].as_slice())?;
            }
            match &write.value {
                Some(value) => table.insert(write.key.as_str(), value.as_slice())?,
                None => table.remove(write.key.as_str())?,
            };
        }
    }
    transaction.commit()?;
    Ok(())
}

/// Returns whether the store reflects all of `writes`.
fn is_applied(database: &Database, writes: &[KvWrite]) -> Result<bool, redb::Error> {
    let table = database.begin_read()?.open_table(META)?;
    for write in writes {
        let found = table.get(write.key.as_str())?;
        if found.as_ref().map(|found| found.value()) != write.value.as_deref() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn failed(what: &str, path: &AnchoredPath, error: &redb::Error) -> io::Error {
    let kind = match error {
        redb::Error::Io(error) if is_full(error) => error.kind(),
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, format!("{what} {}: {error}", path.display()))
}

impl fmt::Debug for Kv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kv").finish_non_exhaustive()
    }
}

/// A file that is missing counts as empty.
fn read_file(what: &str, path: &AnchoredPath) -> io::Result<Vec<u8>> {
    match path.read() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(|error| with_path(what, &path.shown(), &error)),
    }
}

/// Checks a copy of a file, because redb changes even one that it then rejects. Returns what is wrong.
fn find_damage(bytes: Vec<u8>) -> Option<String> {
    if bytes.is_empty() {
        return None;
    }
    let verify = move || -> Result<(), DatabaseError> {
        let copy = InMemoryBackend::new();
        copy.set_len(bytes.len() as u64)
            .and_then(|()| copy.write(0, &bytes))
            .map_err(redb::StorageError::from)?;
        drop(bytes);
        // A plain open decodes pages that it has not verified, and can panic on them.
        let mut builder = redb::Builder::new();
        builder.set_check_integrity_on_open(true);
        builder.create_with_backend(copy).map(drop)
    };
    match catch_unwind(verify) {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(_) => Some("redb has panicked".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io;
    use std::sync::atomic::{AtomicBool, Ordering};

    use redb::backends::FileBackend;
    use redb::{BackendError, Database, StorageBackend};

    use super::{AnchoredPath, Kv, KvWrite};

    static IS_FULL: AtomicBool = AtomicBool::new(false);

    /// A backend whose writes fail while [`IS_FULL`] is set.
    #[derive(Debug)]
    struct OnFullDisk(FileBackend);

    impl OnFullDisk {
        fn create(file: File) -> Result<Database, redb::Error> {
            let file = FileBackend::new(file);
            Ok(redb::Builder::new().create_with_backend(OnFullDisk(file))?)
        }

        fn check_space() -> io::Result<()> {
            match IS_FULL.load(Ordering::Relaxed) {
                true => Err(io::ErrorKind::StorageFull.into()),
                false => Ok(()),
            }
        }
    }

    impl StorageBackend for OnFullDisk {
        fn len(&self) -> Result<u64, BackendError> {
            self.0.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.0.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            Self::check_space()?;
            self.0.set_len(len)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            self.0.sync_data()
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            Self::check_space()?;
            self.0.write(offset, data)
        }

        fn close(&self) -> Result<(), BackendError> {
            self.0.close()
        }
    }

    #[test]
    fn recovers_after_disk_full() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("meta.redb");
        let path = AnchoredPath::of_file(&path).expect("a directory");
        let kv = Kv::open_with(&path, OnFullDisk::create).expect("a new store");
        kv.apply(&[put("topic/a", "1")]).expect("a write");
        IS_FULL.store(true, Ordering::Relaxed);
        for _ in 0..2 {
            kv.apply(&[put("topic/b", "2")]).expect_err("no room");
        }
        IS_FULL.store(false, Ordering::Relaxed);
        kv.apply(&[put("topic/c", "3")]).expect("room again");
        let pairs = kv.load().expect("a load");
        let keys: Vec<_> = pairs.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys, ["topic/a", "topic/c"]);
    }

    fn put(key: &str, value: &str) -> KvWrite {
        KvWrite {
            key: key.to_owned(),
            value: Some(value.as_bytes().to_vec()),
        }
    }

    #[test]
    fn writes_survive_reopen_in_key_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("meta.redb");
        let kv = Kv::open(&path).expect("a new store");
        assert_eq!(kv.load().expect("a load"), vec![]);
        kv.apply(&[put("topic/b", "2"), put("topic/a", "1")])
            .expect("a write");
        kv.apply(&[
            KvWrite {
                key: "topic/b".to_owned(),
                value: None,
            },
            put("topic/c", "3"),
        ])
        .expect("a write");
        drop(kv);
        let pairs = Kv::open(&path).expect("the store").load().expect("a load");
        let expected = [("topic/a", "1"), ("topic/c", "3")];
        assert!(
            pairs
                .iter()
                .map(|(k, v)| (k.as_str(), v.as_slice()))
                .eq(expected.iter().map(|(k, v)| (*k, v.as_bytes())))
        );
    }

    #[test]
    fn a_store_has_one_user() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("meta.redb");
        let _open = Kv::open(&path).expect("a new store");
        Kv::open(&path).expect_err("it is locked");
    }

    #[test]
    fn damage_to_an_open_store_is_reported_until_it_is_undone() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("meta.redb");
        let kv = Kv::open(&path).expect("a new store");
        // More than the cache holds.
        let value = "v".repeat(1_000);
        let writes = Vec::from_iter((0..6_000).map(|i| put(&format!("topic/{i:04}"), &value)));
        kv.apply(&writes).expect("a write");
        let pairs = kv.load().expect("a load");
        let damages: [fn(&mut Vec<u8>); 4] = [
            |bytes| bytes[4_096..].fill(0),
            |bytes| bytes.chunks_mut(4_096).skip(1).for_each(|it| it[500] ^= 1),
            |bytes| bytes.truncate(8_192),
            Vec::clear,
        ];
        for (round, damage) in damages.into_iter().enumerate() {
            let intact = std::fs::read(&path).expect("a file");
            let mut bytes = intact.clone();
            damage(&mut bytes);
            std::fs::write(&path, &bytes).expect("a file");
            let (read, write) = (|| kv.load().map(drop), || kv.apply(&writes));
            let results = match round % 2 {
                0 => [write(), read()],
                _ => [read(), write()],
            };
            for result in results {
                let error = result.expect_err("it is damaged");
                assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
                let text = error.to_string();
                assert!(text.contains("meta.redb: damaged while in use"), "{text}");
                assert!(text.ends_with("`pelton log repair`"), "{text}");
                assert!(!text.contains("panicked"), "{text}");
            }
            std::fs::write(&path, &intact).expect("a file");
            assert!(kv.load().expect("a load") == pairs, "round {round}");
        }
    }

    #[test]
    fn foreign_file_is_rejected_with_its_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("meta.redb");
        std::fs::write(&path, vec![7; 8192]).expect("a file");
        let error = Kv::open(&path).expect_err("not a store");
        assert!(error.to_string().contains("meta.redb"), "{error}");
    }

    #[test]
    fn corrupt_store_is_rejected_and_left_unchanged() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("meta.redb");
        let kv = Kv::open(&path).expect("a new store");
        for i in 0..200 {
            let (key, value) = (format!("topic/{i:03}"), format!("{i:0300}"));
            kv.apply(&[put(&key, &value)]).expect("a write");
        }
        let pairs = kv.load().expect("a load");
        drop(kv);
        let intact = std::fs::read(&path).expect("a file");
        let (mut refused, mut random) = (0, 88_172_645_463_325_252_u64);
        let mut random_below = |below: usize| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            (random % below as u64) as usize
        };
        for round in 0..150 {
            let mut bytes = intact.clone();
            let at = random_below(bytes.len());
            match round % 3 {
                0 => bytes[at] ^= 1 << random_below(8),
                1 => bytes.truncate(at.max(1)),
                _ => bytes[at / 4_096 * 4_096..]
                    .iter_mut()
                    .take(4_096)
                    .for_each(|byte| *byte = 0),
            }
            std::fs::write(&path, &bytes).expect("a file");
            match Kv::open(&path) {
                Ok(kv) => assert_eq!(kv.load().expect("a load"), pairs, "round {round}"),
                Err(error) => {
                    refused += 1;
                    assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
                    assert!(error.to_string().contains("meta.redb"), "{error}");
                    assert!(!error.to_string().contains("panicked"), "round {round}");
                    assert_eq!(
                        std::fs::read(&path).expect("a file"),
                        bytes,
                        "it was changed"
                    );
                }
            }
        }
        assert!(refused > 30, "{refused} of 150");
    }
}
