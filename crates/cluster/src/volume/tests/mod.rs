//! Volumes on a simulated stream and an object store in memory.

mod compat;

use std::sync::Arc;
use std::time::Duration;

use pelton_shard::broker::storage::{DiskOp, DiskOpKind, Fill, PageBuf, Repair, SegmentId};
use pelton_shard::broker::{NamedOp, Request};
use pelton_shard::{EngineOptions, Ports, Replica, Table, Volume, reply};
use tokio::time::Instant;

use super::ReplicatedVolume;
use crate::error::Error;
use crate::log::simulated::SimulatedStream;
use crate::objects::Objects;
use crate::threads::Threads;

const PAGE: usize = 4_096;
const PACK: SegmentId = SegmentId::pack(1);

struct Stores {
    stream: SimulatedStream,
    objects: Objects,
    cache: tempfile::TempDir,
    threads: Threads,
}

impl Stores {
    fn new() -> Stores {
        Stores {
            stream: SimulatedStream::new(0),
            objects: Objects::in_memory(),
            cache: tempfile::tempdir().unwrap(),
            threads: Threads::start().unwrap(),
        }
    }

    fn open(&self, epoch: u64) -> ReplicatedVolume {
        let (stream, objects, dir) = (
            self.stream.clone(),
            self.objects.clone(),
            self.cache.path().to_owned(),
        );
        self.threads
            .run(ReplicatedVolume::open(
                stream,
                objects,
                dir,
                self.threads.data.clone(),
                epoch,
                0,
            ))
            .unwrap()
    }

    fn wait_for_objects(&self, expected: &'static [&str]) {
        let objects = self.objects.clone();
        let wait = async move {
            while objects.names().await? != expected {
                tokio::task::yield_now().await;
            }
            Ok(())
        };
        self.threads.run(wait).unwrap();
    }
}

/// Each page starts with its fill byte and ends with zeros.
fn pages(fills: &[u8]) -> PageBuf {
    let mut buffer = PageBuf::new(fills.len() * PAGE);
    for (page, &fill) in buffer.as_mut_slice().chunks_mut(PAGE).zip(fills) {
        page.fill(0);
        page[..100].fill(fill);
    }
    buffer
}

fn run(volume: &ReplicatedVolume, kind: DiskOpKind) -> Result<usize, String> {
    let (to, from) = reply();
    volume.submit(
        DiskOp { id: 0, kind },
        Box::new(|done| to.send(done.result)),
    );
    from.wait().unwrap().map_err(|it| it.text)
}

fn create(volume: &ReplicatedVolume, number: u64) {
    let (segment, bytes, header) = (SegmentId(number), 4 * PAGE as u64, pages(&[number as u8]));
    run(
        volume,
        DiskOpKind::Create {
            segment,
            bytes,
            header,
            fill: Fill::Allocate,
        },
    )
    .unwrap();
}

fn commit(
    volume: &ReplicatedVolume,
    number: u64,
    page: usize,
    fills: &[u8],
) -> Result<usize, String> {
    let (segment, offset, buffer) = (SegmentId(number), (page * PAGE) as u64, pages(fills));
    run(
        volume,
        DiskOpKind::Commit {
            segment,
            offset,
            buffer,
        },
    )
}

fn store(volume: &ReplicatedVolume, page: usize, fills: &[u8]) -> Result<usize, String> {
    let (offset, buffer) = ((page * PAGE) as u64, pages(fills));
    run(
        volume,
        DiskOpKind::Store {
            segment: PACK,
            offset,
            buffer,
        },
    )
}

fn assert_holds(volume: &ReplicatedVolume, file: SegmentId, page: usize, fills: &[u8]) {
    let mut read = vec![9; 16 * PAGE];
    let len = volume.read(file, (page * PAGE) as u64, &mut read).unwrap();
    assert!(
        read[..len] == *pages(fills).as_slice(),
        "{file} is not {fills:?}"
    );
}

#[test]
fn the_next_owner_gets_every_file_after_a_trim() {
    let stores = Stores::new();
    let first = stores.open(1);
    [1, 2, 3]
        .into_iter()
        .for_each(|number| create(&first, number));
    commit(&first, 1, 1, &[11]).unwrap();
    commit(&first, 2, 1, &[21, 22, 23]).unwrap();
    let (segment, offset, bytes) = (SegmentId(2), 2 * PAGE as u64, PAGE as u64);
    first
        .repair(Repair::Zero {
            segment,
            offset,
            bytes,
        })
        .unwrap();
    store(&first, 0, &[31, 32]).unwrap();
    store(&first, 2, &[33]).unwrap();
    let (from, to, header) = (SegmentId(1), SegmentId(4), pages(&[4]));
    run(&first, DiskOpKind::Recycle { from, to, header }).unwrap();
    while stores.stream.with(|state| state.messages.contains_key(&5)) {
        std::thread::yield_now();
    }
    for volume in [first, stores.open(2)] {
        let files = Vec::from_iter(
            volume
                .files()
                .iter()
                .map(|it| (it.id.0, it.bytes as usize / PAGE)),
        );
        assert_eq!(files, [(2, 4), (3, 4), (4, 4), (PACK.0, 3)]);
        assert_holds(&volume, SegmentId(2), 0, &[2, 21, 0, 23]);
        assert_holds(&volume, SegmentId(3), 0, &[3, 0, 0, 0]);
        assert_holds(&volume, SegmentId(4), 0, &[4, 0, 0, 0]);
        assert_holds(&volume, PACK, 1, &[32, 33]);
    }
}

#[test]
fn a_fenced_owner_changes_nothing_and_its_upload_is_swept() {
    let stores = Stores::new();
    let first = stores.open(1);
    create(&first, 1);
    let second = stores.open(2);
    store(&second, 0, &[2]).unwrap();
    let fenced = Err(Error::Fenced.to_string());
    assert_eq!(store(&first, 0, &[1]), fenced);
    assert_eq!(commit(&first, 1, 1, &[1]), fenced);
    let (to, from) = reply();
    first.write_records(
        Table::Engine,
        Vec::new(),
        Box::new(|result| to.send(result)),
    );
    assert!(from.wait().unwrap().is_err() && first.is_closed());

    let third = stores.open(3);
    assert_holds(&third, SegmentId(1), 0, &[1, 0, 0, 0]);
    assert_holds(&third, PACK, 0, &[2]);
    stores.wait_for_objects(&["2-8000000000000001-0"]);
    run(&third, DiskOpKind::Unlink { segment: PACK }).unwrap();
    stores.wait_for_objects(&[]);
}

#[test]
fn an_engine_without_a_lease_pauses_until_it_is_renewed_or_lost() {
    let stores = Stores::new();
    let resumes: [fn(&ReplicatedVolume); 2] = [
        |it| it.set_lease_end(Instant::now() + Duration::from_secs(3_600)),
        |it| it.close(Error::Fenced),
    ];
    for (epoch, resume) in (1..).zip(resumes) {
        let volume = stores.open(epoch);
        let replica = Some(Replica {
            volume: Arc::new(volume.clone()),
            letters: None,
        });
        volume.set_lease_end(Instant::now());
        let engine = pelton_shard::open(EngineOptions {
            replica,
            ..Default::default()
        })
        .unwrap();
        let request = Request::Named("t".into(), NamedOp::Find);
        let answer = engine.handle(0).request(request, Ports::None).unwrap();
        assert!(matches!(
            answer.wait_timeout(Duration::from_millis(50)),
            Ok(None)
        ));
        resume(&volume);
        assert!(answer.wait().is_ok());
    }
}
