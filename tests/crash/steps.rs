//! A kill at every step by which an engine creates, renames or removes a file or a directory.
//!
//! A child runs under ptrace, and makes one change to its directory at a time. Between two changes, a
//! copy of the directory is what a kill would leave. Each such copy must open, have the messages with a
//! receipt, and take a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use nix::libc;
use pelton::consumers::OnDrop;
use pelton::error::OpenError;
use pelton::server::Server;
use pelton::storage::Disk;
use pelton::{Builder, Durability, Engine, InitialPosition};

use crate::faults::DEADLINE;
use crate::first_message::FirstMessage;
use crate::ptrace::{BEFORE, Stop, is_child, trace};
use crate::volume::volume;

/// The child's folder, with its data directory and a file that has a byte for each receipt.
const ROOT: &str = "PELTON_STEPS_ROOT";
/// Its parent is created too.
const DATA: &str = "new/data";
const RECEIPTS: &str = "receipts";
/// A long run of writes to one file gets a kill after each of this many, and then at every 64th.
const WRITES_MAX: u32 = 6;

fn builder(data: &Path) -> Builder {
    // The tracer does not see the operations of io_uring.
    let builder = Engine::builder(data).shards(2).disk(Disk::Pread);
    builder.segment_bytes(64 << 10).log_bytes(64 << 10)
}

fn serve(engine: &Engine) -> Server {
    let server = Server::builder().admin("127.0.0.1:0").start(engine);
    server.unwrap_or_else(|error| panic!("the server does not start: {error}"))
}

fn payload(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(2_500)
}

fn has_pack(folder: &Path) -> bool {
    let mut files = fs::read_dir(folder).expect("a directory").flatten();
    files.any(|it| it.path().extension().is_some_and(|it| it == "pack"))
}

/// Creates every kind of file: by the first open, by a server, by the log, and by a move.
fn work(root: &Path, is_mapped: bool) {
    let builder = builder(&root.join(DATA)).mapped_tail(is_mapped);
    let engine = builder.control(true).open().expect("a new directory");
    if !is_mapped {
        let _server = serve(&engine);
        let topic = engine.topic("t").open().expect("a topic");
        drop(topic.subscribe("s").open().expect("a subscription"));
        let mut producer = topic.producer().open().expect("a producer");
        let folder = root.join(DATA).join(format!("shard-{}", topic.shard()));
        for number in (0..1_000).take_while(|&it| it < 12 || !has_pack(&folder)) {
            let receipt = producer.send(payload(number)).expect("a send");
            receipt.wait().expect("a receipt");
            let receipts = vec![0; number as usize + 1];
            fs::write(root.join(RECEIPTS), receipts).expect("a file");
        }
        let other = 1 - topic.shard() as u32;
        // On a busy host, the tracer can hold a move up for so long that it gives up.
        let try_move = || engine.move_topic("t", other, "test");
        let moved = (0..20).fold(try_move(), |moved, _| moved.or_else(|_| try_move()));
        moved.expect("a move");
    }
    assert!(engine.shutdown(Duration::from_secs(600)).clean);
}

/// Returns the file or directory below `root` in which the call at `stop` changes something.
pub(crate) fn changed_by(stop: Stop, root: &Path) -> Option<PathBuf> {
    let changes = match stop.number {
        libc::SYS_openat => stop.arguments[2] & (libc::O_CREAT | libc::O_TRUNC) as u64 != 0,
        libc::SYS_write | libc::SYS_pwrite64 | libc::SYS_pwritev2 => true,
        libc::SYS_ftruncate | libc::SYS_fallocate => true,
        libc::SYS_mkdirat | libc::SYS_linkat | libc::SYS_unlinkat => true,
        libc::SYS_renameat | libc::SYS_renameat2 | libc::SYS_fchmodat => true,
        // These two take a path and no descriptor.
        #[cfg(target_arch = "x86_64")]
        libc::SYS_mkdir => return Some(root.to_owned()),
        libc::SYS_bind => return Some(root.to_owned()),
        _ => false,
    };
    match stop.arguments[0] as i32 {
        _ if !changes => None,
        libc::AT_FDCWD => Some(root.to_owned()),
        fd => fs::read_link(format!("/proc/{}/fd/{fd}", stop.thread))
            .ok()
            .filter(|it| it.starts_with(root)),
    }
}

/// The folders and files below a root, the latter with their contents.
#[derive(Default)]
pub(crate) struct Snapshot(BTreeMap<PathBuf, Option<Rc<[u8]>>>);

impl Snapshot {
    /// Adds what is in `folder`. A file that has not changed shares its memory with `earlier`.
    pub(crate) fn read(&mut self, root: &Path, folder: &Path, earlier: Option<&Snapshot>) {
        for entry in fs::read_dir(root.join(folder)).expect("a directory") {
            let name = folder.join(entry.expect("a name").file_name());
            if root.join(&name).is_dir() {
                self.read(root, &name, earlier);
                self.0.insert(name, None);
            } else if root.join(&name).is_file() {
                let bytes = fs::read(root.join(&name)).expect("a file");
                let old = earlier.and_then(|it| it.0.get(&name)?.clone());
                let bytes = old
                    .filter(|it| **it == *bytes)
                    .unwrap_or_else(|| bytes.into());
                self.0.insert(name, Some(bytes));
            }
        }
    }

    pub(crate) fn write(&self, root: &Path) {
        for (name, bytes) in &self.0 {
            let written = match bytes {
                Some(bytes) => fs::write(root.join(name), bytes),
                None => fs::create_dir(root.join(name)),
            };
            written.expect("a copy");
        }
    }

    /// Returns the names without their numbers.
    fn kinds(&self) -> impl Iterator<Item = &str> {
        (self.0.keys()).filter_map(|it| it.file_name()?.to_str()?.split('-').next())
    }
}

/// Opens what a kill has left in `root`.
fn check(root: &Path, step: &str) {
    let receipts = fs::metadata(root.join(RECEIPTS)).map_or(0, |it| it.len());
    let engine = builder(&root.join(DATA)).open();
    let engine = engine.unwrap_or_else(|error| panic!("{step}: {error}"));
    let server = serve(&engine);
    let topic = engine.topic("t").durability(Durability::Synced).open();
    let topic = topic.expect("a topic");
    let consumer = topic.subscribe("s").initial(InitialPosition::Earliest);
    let mut consumer = consumer.on_drop(OnDrop::Keep).open().expect("a consumer");
    let mut producer = topic.producer().open().expect("a producer");
    producer.send("new").expect("a send");
    for number in 0.. {
        let delivery = consumer.recv_timeout(DEADLINE).expect("it is open");
        let delivery = delivery.unwrap_or_else(|| panic!("{step}: no message {number}"));
        if number >= receipts && delivery.payload() == b"new" {
            break;
        }
        assert!(delivery.payload() == payload(number), "{step}: {number}");
    }
    drop(server);
    assert!(engine.shutdown(DEADLINE).clean, "{step}");
}

/// Checks a kill before each change of the child, which must create files of the `expected` kinds.
fn kill_at_every_step(test: &str, is_mapped: bool, expected: &[&str]) {
    if is_child(test) {
        return work(
            Path::new(&std::env::var(ROOT).expect("it is set")),
            is_mapped,
        );
    }
    let dir = match is_mapped {
        true => crate::mappable::mappable_dir(),
        false => Some(tempfile::tempdir().expect("a directory")),
    };
    let Some(dir) = dir else { return };
    let root = dir.path().canonicalize().expect("it exists");
    let (mut steps, mut writes) = (Vec::<(String, Snapshot)>::new(), BTreeMap::new());
    let variable = (ROOT, root.to_str().expect("a path in UTF-8"));
    let is_traced = trace(test, variable, |stop| {
        let Some(path) = (stop.result == BEFORE)
            .then(|| changed_by(stop, &root))
            .flatten()
        else {
            return false;
        };
        // Only the tail file is filled with `write`.
        let earlier = writes.entry(path.clone()).or_insert(0_u32);
        *earlier += u32::from(stop.number == libc::SYS_write);
        let is_repeat = *earlier > WRITES_MAX && !earlier.is_multiple_of(64);
        if !is_repeat && path != root.join(RECEIPTS) {
            let mut snapshot = Snapshot::default();
            snapshot.read(&root, Path::new(""), steps.last().map(|it| &it.1));
            let step = format!("before call {} on {}", stop.number, path.display());
            steps.push((step, snapshot));
        }
        true
    });
    let kinds = BTreeSet::from_iter(steps.iter().flat_map(|it| it.1.kinds()));
    println!("{test}: {} steps, with {kinds:?}", steps.len());
    for kind in expected.iter().filter(|_| is_traced) {
        assert!(kinds.contains(kind), "no step had {kind}: {kinds:?}");
    }
    // Checking them while the child waits would make its move time out.
    for (step, snapshot) in steps.iter().step_by(volume(5, 1)) {
        let killed = tempfile::tempdir().expect("a directory");
        snapshot.write(killed.path());
        check(killed.path(), step);
    }
}

#[test]
fn a_kill_at_any_step_leaves_a_directory_that_opens() {
    let stores = [
        "meta.redb",
        ".meta.redb.new",
        "server.redb",
        ".server.redb.new",
    ];
    let others = ["new", "LOCK", "FORMAT", "shard", ".reserve", "seg", "pack"];
    let test = "steps::a_kill_at_any_step_leaves_a_directory_that_opens";
    kill_at_every_step(test, false, &[&stores[..], &others].concat());
}

#[test]
fn so_does_a_kill_while_the_tail_file_is_created() {
    let test = "steps::so_does_a_kill_while_the_tail_file_is_created";
    kill_at_every_step(test, true, &["tail"]);
}

/// Returns what a kill left of a store that version 0.5.0 was creating in place: the file has its
/// length, and may have its header except for the magic number.
fn unfinished_stores() -> [Vec<u8>; 2] {
    let zeros = vec![0; 1_056_768];
    let mut with_header = zeros.clone();
    with_header[9..320].fill(4);
    [zeros, with_header]
}

#[test]
fn a_store_that_was_never_finished_is_created_again() {
    for bytes in unfinished_stores() {
        let root = tempfile::tempdir().expect("a directory");
        let data = root.path().join(DATA);
        fs::create_dir_all(&data).expect("a directory");
        fs::write(data.join("meta.redb"), &bytes).expect("a file");
        fs::write(data.join("server.redb"), &bytes).expect("a file");
        check(root.path(), "unfinished stores");
    }
}

#[test]
fn a_store_that_was_in_use_is_refused_if_it_looks_unfinished() {
    let dir = tempfile::tempdir().expect("a directory");
    let (meta, server) = (dir.path().join("meta.redb"), dir.path().join("server.redb"));
    drop(serve(&builder(dir.path()).open().expect("a new directory")));
    let assert_refused = |bytes: &[u8]| {
        fs::write(&meta, bytes).expect("a file");
        let error = builder(dir.path()).open().expect_err("it is damaged");
        assert!(matches!(error, OpenError::MetadataDamaged(_)), "{error}");
        assert!(fs::read(&meta).expect("a file") == bytes, "it was changed");
    };
    for bytes in unfinished_stores() {
        fs::write(&server, &bytes).expect("a file");
        let engine = builder(dir.path()).open().expect("its own store is intact");
        let started = Server::builder().admin("127.0.0.1:0").start(&engine);
        let error = started.expect_err("it is damaged").to_string();
        assert!(error.contains("server.redb: damaged"), "{error}");
        assert!(
            fs::read(&server).expect("a file") == bytes,
            "it was changed"
        );
    }
    let mut used = fs::read(&meta).expect("a file");
    unfinished_stores().iter().for_each(|it| assert_refused(it));
    // Without the folders of the shards, only its contents show that it was in use.
    for shard in ["shard-0", "shard-1"] {
        fs::remove_dir_all(dir.path().join(shard)).expect("a directory");
    }
    used[..4_096].fill(0);
    assert_refused(&used);
}
