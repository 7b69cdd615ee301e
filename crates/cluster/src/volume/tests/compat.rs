//! Decodes the leases, logs and bundle that 72dcd2d has stored. See `tests/README.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use pelton_shard::broker::storage::pack_directory_offset;
use tempfile::TempDir;
use tokio::time::Instant;

use crate::log::Log;
use crate::log::simulated::SimulatedStream;
use crate::membership::view::View;
use crate::objects::Objects;
use crate::volume::directories::Directories;
use crate::volume::packs::Packs;

const SHARDS: u32 = 6;

fn unpack() -> TempDir {
    let (dir, mut tar) = (tempfile::tempdir().unwrap(), Command::new("tar"));
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/72dcd2d.tar.gz");
    tar.arg("-xzf").arg(archive).current_dir(&dir);
    assert!(tar.status().expect("tar is installed").success());
    dir
}

/// Returns nothing if the folder is missing.
fn files(folder: &Path) -> BTreeMap<String, Bytes> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    let read = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().unwrap();
        (name, fs::read(entry.path()).unwrap().into())
    };
    entries.map(|it| read(it.unwrap())).collect()
}

/// Returns the sequence, subject and payload of each message.
fn messages(dir: &TempDir, stream: &str) -> impl Iterator<Item = (u64, String, Bytes)> + use<> {
    let files = files(&dir.path().join("streams").join(stream));
    files.into_iter().map(|(name, payload)| {
        let (sequence, subject) = name.split_once('@').unwrap();
        (sequence.parse().unwrap(), subject.to_owned(), payload)
    })
}

fn view(dir: &TempDir) -> View {
    let mut view = View::new("new".into(), Instant::now());
    for (revision, subject, value) in messages(dir, "KV_frozen-leases") {
        let key = subject.strip_prefix("$KV.frozen-leases.").unwrap();
        view.apply(key, &value, revision).unwrap();
    }
    view
}

#[test]
fn the_settings_leases_and_heartbeats_of_72dcd2d_are_read() {
    let view = view(&unpack());
    let (settings, _) = view.settings().unwrap();
    let found = (settings.format, settings.shards, settings.is_importing);
    assert_eq!(found, (2, SHARDS, false));
    // The third node has left.
    let nodes = view.nodes().into_iter().map(|it| (it.name, it.shards));
    let expected = [("n1".to_owned(), 3), ("n2".to_owned(), 3)];
    assert_eq!(BTreeMap::from_iter(nodes), expected.into());
    for shard in 0..SHARDS {
        let status = view.shard_status(shard);
        assert!(
            status.is_serving && status.epoch > 0 && status.sequence > 0,
            "{status:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_logs_of_72dcd2d_name_its_packs_and_its_bundle_is_used() {
    let dir = unpack();
    let (view, mut formats, mut bundled) = (view(&dir), BTreeSet::new(), 0);
    let folder = dir
        .path()
        .join("objects/frozen")
        .join(view.settings().unwrap().0.id);
    for shard in 0..SHARDS {
        let (stream, ownership) = (SimulatedStream::new(0), view.ownership(shard).0);
        for (sequence, _, message) in messages(&dir, &format!("frozen-log-{shard}")) {
            formats.insert(message[0]);
            stream.with(|it| it.messages.insert(sequence, message));
            stream.with(|it| it.next = sequence + 1);
        }
        let log = Log::open(stream, ownership.epoch + 1, ownership.reached, |_| Ok(()));
        let log = log.await.unwrap();
        let mut stored = files(&folder.join(format!("shard-{shard}")));
        let all = Vec::from_iter(log.manifest().borrow().packs.values().cloned());
        for part in all.iter().flatten() {
            assert_eq!(stored[&part.object()].len() as u64, part.bytes);
        }

        // Without its first packs, the store has their directories only in the bundle.
        let mut left_out = Vec::new();
        for parts in all.iter().take(200) {
            let pack = parts
                .iter()
                .flat_map(|it| stored.remove(&it.object()).unwrap());
            left_out.push((parts[0], Vec::from_iter(pack)));
        }
        let objects = Objects::in_memory();
        for (name, bytes) in stored {
            objects.put(&name, bytes).await.unwrap();
        }
        let packs = Packs::new(objects.clone(), log.manifest());
        let directories = Directories::load(objects, packs).await.unwrap();
        for (part, pack) in left_out {
            let offset = pack_directory_offset(&pack).unwrap();
            let mut directory = vec![0; pack.len() - offset as usize];
            assert!(directories.read(part.file, offset, &mut directory));
            assert_eq!(directory, pack[offset as usize..]);
            bundled += 1;
        }
    }
    assert_eq!((formats, bundled), ([1, 2].into(), 200));
}
