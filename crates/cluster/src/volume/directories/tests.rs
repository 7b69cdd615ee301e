use pelton_shard::broker::storage::{PAGE_BYTES, SegmentId};

use super::*;
use crate::log::Manifest;

const FIRST: u64 = SegmentId::pack(0).0;

struct Stores {
    objects: Objects,
    manifest: watch::Sender<Manifest>,
    packs: Packs,
}

impl Stores {
    fn new() -> Stores {
        let (objects, manifest) = (Objects::in_memory(), watch::Sender::default());
        let packs = Packs::new(objects.clone(), manifest.subscribe());
        Stores {
            objects,
            manifest,
            packs,
        }
    }

    /// Stores a page of entries and `pages` of directory. Returns the latter.
    async fn store(&self, epoch: u64, file: u64, pages: usize) -> Vec<u8> {
        let mut pack = vec![0; (1 + pages) * PAGE_BYTES - 24];
        fastrand::Rng::with_seed(epoch ^ file).fill(&mut pack);
        // The trailer's format, and the offset, length and checksum of the directory.
        let crc = crc_fast::crc32_iscsi(&pack[PAGE_BYTES + 1..][..100]);
        let fields = [4, PAGE_BYTES as u32 + 1, 100, crc]
            .map(u32::to_le_bytes)
            .concat();
        pack.extend(b"PPK1");
        pack.extend(crc_fast::crc32_iscsi(&fields).to_le_bytes());
        pack.extend(fields);
        let part = Part {
            epoch,
            file,
            offset: 0,
            bytes: pack.len() as u64,
        };
        self.packs.upload(part, pack.clone().into()).await;
        self.manifest
            .send_modify(|it| drop(it.packs.insert(file, vec![part])));
        pack.split_off(PAGE_BYTES)
    }

    async fn load(&self) -> Result<Directories> {
        Directories::load(self.objects.clone(), self.packs.clone()).await
    }

    /// Maintains the bundles until nothing is left to do, and returns their groups, counted from 0.
    async fn maintain(&self, directories: &Directories) -> Vec<u64> {
        let before = self.packs.list().await;
        let maintain = directories.maintain(&before);
        // The paused clock advances only when the task waits.
        let _ = tokio::time::timeout(std::time::Duration::from_secs(1), maintain).await;
        let names = self.objects.names().await.unwrap();
        let groups = names.iter().filter_map(|it| it.strip_prefix(BUNDLE_PREFIX));
        groups
            .map(|it| it.parse::<u64>().unwrap() - FIRST / GROUP_NUMBERS)
            .collect()
    }

    async fn delete_object_of(&self, file: u64) {
        self.packs.delete(&self.packs.parts(file)[0].object()).await;
    }
}

fn assert_has(directories: &Directories, file: u64, expected: &[u8]) {
    let mut found = vec![0; expected.len()];
    assert!(directories.read(file, PAGE_BYTES as u64, &mut found) && found == expected);
    assert!(
        !directories.read(file, 0, &mut found),
        "it has more than the directory"
    );
}

#[tokio::test(start_paused = true)]
async fn a_takeover_reads_only_the_packs_of_the_last_group() {
    let (stores, mut expected) = (Stores::new(), Vec::new());
    // The last of each group has a directory that is longer than the first request.
    for (number, pages) in [(1, 1), (511, 9), (513, 2), (2_049, 1), (2_051, 9)] {
        expected.push((FIRST + number, stores.store(1, FIRST + number, pages).await));
    }
    assert_eq!(stores.maintain(&stores.load().await.unwrap()).await, [0, 1]);
    for (file, _) in &expected[..3] {
        stores.delete_object_of(*file).await;
    }
    let directories = stores.load().await.unwrap();
    expected
        .iter()
        .for_each(|(file, it)| assert_has(&directories, *file, it));

    stores
        .manifest
        .send_modify(|it| drop(it.packs.remove(&(FIRST + 513))));
    assert_eq!(stores.maintain(&directories).await, [0]);
}

#[tokio::test(start_paused = true)]
async fn a_bundle_that_is_damaged_or_from_another_upload_is_replaced() {
    for is_damaged in [true, false] {
        let (stores, file) = (Stores::new(), FIRST + 1);
        let mut expected = stores.store(1, file, 1).await;
        stores.store(1, file + GROUP_NUMBERS, 1).await;
        stores.maintain(&stores.load().await.unwrap()).await;
        if is_damaged {
            let name = bundle_name(file / GROUP_NUMBERS);
            let mut bundle = stores.objects.get(&name).await.unwrap().unwrap().to_vec();
            bundle[1_000] ^= 1;
            stores.objects.put(&name, bundle.into()).await.unwrap();
        } else {
            expected = stores.store(2, file, 1).await;
        }
        let directories = stores.load().await.unwrap();
        assert_has(&directories, file, &expected);
        stores.maintain(&directories).await;
        stores.delete_object_of(file).await;
        assert_has(&stores.load().await.unwrap(), file, &expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_directory_is_not_bundled() {
    let (stores, file) = (Stores::new(), FIRST + 1);
    let expected = stores.store(1, file, 1).await;
    stores.store(1, file + GROUP_NUMBERS, 1).await;
    let mut damaged = [&[0; PAGE_BYTES], &expected[..]].concat();
    damaged[PAGE_BYTES + 50] ^= 1;
    stores
        .packs
        .upload(stores.packs.parts(file)[0], damaged.into())
        .await;
    assert_eq!(stores.maintain(&stores.load().await.unwrap()).await, [0]);
    stores.store(1, file, 1).await;
    assert_has(&stores.load().await.unwrap(), file, &expected);
}

#[tokio::test(start_paused = true)]
async fn directories_that_the_owner_has_loaded_or_stored_are_not_downloaded() {
    let (stores, [loaded, stored]) = (Stores::new(), [FIRST + 1, FIRST + 3]);
    let mut expected = vec![(loaded, stores.store(1, loaded, 1).await)];
    let directories = stores.load().await.unwrap();
    expected.push((stored, stores.store(2, stored, 2).await));
    let pack = [&[0; PAGE_BYTES], &expected[1].1[..]].concat();
    directories.on_stored(stores.packs.parts(stored)[0], &pack);
    for file in [loaded, stored] {
        stores.delete_object_of(file).await;
    }
    stores.store(2, FIRST + GROUP_NUMBERS + 1, 1).await;
    assert_eq!(stores.maintain(&directories).await, [0]);
    assert!(directories.kept.borrow().is_empty());
    let next = stores.load().await.unwrap();
    for (file, directory) in &expected {
        assert_has(&next, *file, directory);
    }
}

#[tokio::test(start_paused = true)]
async fn directories_beyond_the_limit_are_downloaded() {
    let (stores, file) = (Stores::new(), FIRST + 1);
    let expected = stores.store(1, file, KEPT_BYTES_MAX / PAGE_BYTES + 1).await;
    stores.store(1, file + GROUP_NUMBERS, 1).await;
    let directories = stores.load().await.unwrap();
    assert!(!directories.kept.borrow().contains_key(&file));
    assert_eq!(stores.maintain(&directories).await, [0]);
    stores.delete_object_of(file).await;
    assert_has(&stores.load().await.unwrap(), file, &expected);
}
