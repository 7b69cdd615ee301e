//! Local metadata: a small durable key-value store (redb) in one file.

use std::fmt;
use std::io;
use std::mem::ManuallyDrop;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::backends::InMemoryBackend;
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
};

use crate::fs::reserve::{Reserve, is_full};
use crate::syscall::with_path;

const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");
/// A small cache suffices: records are a few hundred bytes and are read once, at startup.
const CACHE_BYTES: usize = 4 << 20;

/// A durable map from strings to bytes. Clones share the store; the last one closes it.
#[derive(Clone)]
pub struct Kv(Arc<Shared>);

struct Shared {
    path: PathBuf,
    opener: Opener,
    reserve: Reserve,
    /// `None` if reopening after an error failed.
    database: Mutex<Option<Database>>,
}

static WRITE_FAILURES: AtomicU64 = AtomicU64::new(0);

type Opener = fn(&Path) -> Result<Database, redb::Error>;

/// One change of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvWrite {
    /// The key.
    pub key: String,
    /// The new value; `None` removes the key.
    pub value: Option<Vec<u8>>,
}

impl Kv {
    /// Opens or creates the store at `path`.
    ///
    /// # Errors
    /// `InvalidData` if the file is corrupt or not a store; it is left unchanged. Also fails on I/O
    /// errors or if another process has it open. The message includes the path.
    pub fn open(path: &Path) -> io::Result<Self> {
        check(path)?;
        Self::open_with(path, |path| {
            let mut builder = redb::Builder::new();
            builder.set_cache_size(CACHE_BYTES);
            let mut options = super::file::private_file();
            options.read(true).write(true).create(true).truncate(false);
            let file = redb::backends::FileBackend::new(options.open(path)?)?;
            Ok(builder.create_with_backend(file)?)
        })
    }

    fn open_with(path: &Path, opener: Opener) -> io::Result<Self> {
        let open = || -> Result<Database, redb::Error> {
            let database = opener(path)?;
            // Create the table so that `load` needs no special case for a new store.
            let mut transaction = database.begin_write()?;
            transaction.set_two_phase_commit(true);
            transaction.open_table(META)?;
            transaction.commit()?;
            Ok(database)
        };
        let fresh = !path.exists();
        let reserve = Reserve::for_metadata(path.parent().unwrap_or(Path::new(".")));
        let open = || open().map_err(|error| failed("open metadata", path, &error));
        let database = reserve.spend(open, || false)?;
        if fresh && let Some(dir) = path.parent() {
            crate::fs::file::sync_dir(dir)?;
        }
        Ok(Self(Arc::new(Shared {
            path: path.to_owned(),
            opener,
            reserve,
            database: Mutex::new(Some(database)),
        })))
    }

    /// Returns all pairs in key order.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn load(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        let open = self.0.lock();
        let load = || -> Result<Vec<(String, Vec<u8>)>, redb::Error> {
            let database = open.as_ref().ok_or(redb::Error::PreviousIo)?;
            let table = database.begin_read()?.open_table(META)?;
            let mut pairs = Vec::new();
            for pair in table.iter()? {
                let (key, value) = pair?;
                pairs.push((key.value().to_owned(), value.value().to_vec()));
            }
            Ok(pairs)
        };
        load().map_err(|error| io::Error::other(format!("read metadata: {error}")))
    }

    /// Applies `writes` atomically and durably. Blocks for two syncs, so shards run it on the pool
    /// ([`FileTask::Kv`](crate::FileTask)).
    ///
    /// On a full disk it uses [`Reserve::for_metadata`]. New keys get only half of that, so that
    /// records can still be changed and removed.
    ///
    /// # Errors
    /// If the commit fails. The store is unchanged and accepts writes again once the cause is
    /// fixed.
    pub fn apply(&self, writes: &[KvWrite]) -> io::Result<()> {
        let reserve = &self.0.reserve;
        let result = reserve.spend(|| self.commit(writes), || self.adds_key(writes));
        result.inspect_err(|error| {
            WRITE_FAILURES.fetch_add(1, Ordering::Relaxed);
            crate::log!(ERROR, "metadata_write_failed", "{error}");
        })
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
        let mut open = self.0.lock();
        let with_context = |error| failed("write metadata", &self.0.path, &error);
        let database = match open.take() {
            Some(database) => database,
            None => self.0.reopen().map_err(with_context)?,
        };
        let Err(error) = write(&database, writes) else {
            *open = Some(database);
            return Ok(());
        };
        // After an I/O error, redb rejects all operations until it is reopened. The failed
        // transaction may then turn out to have committed.
        drop(database);
        *open = self.0.reopen().ok();
        let done = open
            .as_ref()
            .is_some_and(|it| is_applied(it, writes).unwrap_or(false));
        if done {
            Ok(())
        } else {
            Err(with_context(error))
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Option<Database>> {
        self.database.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reopen(&self) -> Result<Database, redb::Error> {
        (self.opener)(&self.path)
    }
}

fn write(database: &Database, writes: &[KvWrite]) -> Result<(), redb::Error> {
    let mut transaction = database.begin_write()?;
    // Sync the pages before the header that points to them. Otherwise a disk or power failure may
    // persist only the header, and redb 4.6 cannot open a file with a zeroed root page.
    transaction.set_two_phase_commit(true);
    {
        let mut table = transaction.open_table(META)?;
        for write in writes {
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

fn failed(what: &str, path: &Path, error: &redb::Error) -> io::Error {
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

/// Checks the integrity of an in-memory copy before redb can modify the file. On corruption, redb
/// may panic or silently roll back to an earlier transaction.
fn check(path: &Path) -> io::Result<()> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) if bytes.is_empty() => return Ok(()),
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(with_path("open metadata", path, &error)),
    };
    let verify = move || -> Result<bool, DatabaseError> {
        let copy = InMemoryBackend::new();
        copy.set_len(bytes.len() as u64)
            .and_then(|()| copy.write(0, &bytes))
            .map_err(redb::StorageError::from)?;
        drop(bytes);
        // Do not drop during unwinding: a second panic would abort the process.
        let mut database = ManuallyDrop::new(redb::Builder::new().create_with_backend(copy)?);
        let intact = database.check_integrity();
        drop(ManuallyDrop::into_inner(database));
        intact
    };
    let why = match catch_unwind(verify) {
        Ok(Ok(true)) => return Ok(()),
        Ok(Ok(false)) => "checksum mismatch".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "redb cannot parse it".to_owned(),
    };
    let path = path.display();
    let text = format!("open metadata {path}: damaged, or not a Pelton metadata store ({why})");
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io;
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};

    use redb::backends::FileBackend;
    use redb::{Database, StorageBackend};

    use super::{Kv, KvWrite};

    static IS_FULL: AtomicBool = AtomicBool::new(false);

    /// A backend whose writes fail while [`IS_FULL`] is set.
    #[derive(Debug)]
    struct OnFullDisk(FileBackend);

    impl OnFullDisk {
        fn create(path: &Path) -> Result<Database, redb::Error> {
            let mut options = OpenOptions::new();
            let options = options.read(true).write(true).create(true).truncate(false);
            let file = FileBackend::new(options.open(path)?)?;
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
        fn len(&self) -> io::Result<u64> {
            self.0.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
            self.0.read(offset, out)
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            Self::check_space()?;
            self.0.set_len(len)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data()
        }

        fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
            Self::check_space()?;
            self.0.write(offset, data)
        }

        fn close(&self) -> io::Result<()> {
            self.0.close()
        }
    }

    #[test]
    fn recovers_after_disk_full() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("meta.redb");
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
