//! Rival owners of one log, and the stored format.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join3;
use tokio::time;

use super::simulated::SimulatedStream;
use super::{Log, Part, Record, Spills, Stream as _, export};
use crate::error::{Error, Result};
use crate::objects::Objects;
use crate::retries::{PATIENCE, Request};
use crate::test_volume::volume;

/// Entries in a segment. Two segments are kept.
const SEGMENT_ENTRIES: u64 = 4;

fn run<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(future)
}

/// An owner that appends numbered entries, each to a segment and to a table.
struct Owner {
    log: Log<SimulatedStream>,
    epoch: u64,
    /// The epoch that wrote each entry, as the table has it.
    entries: Vec<u64>,
}

impl Owner {
    /// Also checks that the writes of the kept segments agree with the table.
    async fn open(stream: &SimulatedStream, epoch: u64) -> Result<Owner> {
        let mut written = BTreeMap::new();
        let replay = |record: &Record| {
            if let Record::Write { offset, data, .. } = record {
                written.insert(*offset, data.clone());
            }
            Ok(())
        };
        let log = Log::open(stream.clone(), epoch, 0, replay).await?;
        let manifest = log.manifest().borrow().clone();
        let table = manifest.tables.get(&0).cloned().unwrap_or_default();
        for (number, value) in (0..).zip(table.values()) {
            if manifest.segments.contains_key(&(number / SEGMENT_ENTRIES))
                && written.get(&number) != Some(value)
            {
                return Err(Error::Damaged(format!(
                    "entry {number} is not in its segment"
                )));
            }
        }
        let entries = table.values().map(|it| it[0].into()).collect();
        Ok(Owner {
            log,
            epoch,
            entries,
        })
    }

    async fn append(&mut self, bytes: usize) -> Result<()> {
        let number = self.entries.len() as u64;
        let (file, data) = (
            number / SEGMENT_ENTRIES,
            Bytes::from(vec![self.epoch as u8; bytes]),
        );
        let mut records = Vec::new();
        if number.is_multiple_of(SEGMENT_ENTRIES) {
            records.push(Record::Create {
                file,
                bytes: 0,
                header: Bytes::new(),
            });
            records.extend(file.checked_sub(2).map(|file| Record::Remove { file }));
        }
        let writes = vec![(format!("{number:04}"), Some(data.clone()))];
        records.push(Record::Write {
            file,
            offset: number,
            bytes: 0,
            data,
        });
        records.push(Record::Table { table: 0, writes });
        self.log.append(&records).await?;
        self.entries.push(self.epoch);
        Ok(())
    }
}

/// Counts the cases that the seeds have reached.
#[derive(Debug, Default)]
struct Coverage {
    acknowledged: usize,
    fenced: usize,
    trimmed: usize,
    spilled: usize,
}

/// Two nodes take the log from each other without regard for leases, and crash at any point. Every entry
/// that an owner has seen, by an acknowledgement or by its replay, must be in the final log.
async fn contend(seed: u64, is_fenced: bool, coverage: &mut Coverage) -> Result<(), String> {
    let stream = SimulatedStream::new(seed);
    stream.with(|state| {
        (state.fault_rate, state.message_bytes_max) = (0.01 * (1 + seed % 8) as f64, 128);
        state.is_fenced = is_fenced;
    });
    let (epochs, seen, errors) = (
        Cell::new(0),
        RefCell::new(Vec::new()),
        RefCell::new(Vec::new()),
    );
    // Large batches are compressed.
    let scale = if seed.is_multiple_of(25) { 200 } else { 1 };
    let node = async |index: u64| {
        let mut rng = fastrand::Rng::with_seed(2 * seed + index);
        for _ in 0..4 {
            time::sleep(Duration::from_millis(rng.u64(..300))).await;
            epochs.set(epochs.get() + 1);
            let (epoch, life) = (epochs.get(), Duration::from_millis(rng.u64(..1_500)));
            // The ownership record may be old by the time the fence is sent.
            time::sleep(Duration::from_millis(rng.u64(..100))).await;
            let own = async {
                let mut owner = Owner::open(&stream, epoch).await?;
                for _ in 0..10 {
                    seen.borrow_mut().push(owner.entries.clone());
                    owner.log.trim().await?;
                    owner.append(rng.usize(1..80) * scale).await?;
                }
                seen.borrow_mut().push(owner.entries);
                Ok::<_, Error>(())
            };
            if let Ok(Err(error)) = time::timeout(life, own).await {
                errors.borrow_mut().push(error);
            }
        }
    };
    let spills = seed.is_multiple_of(3);
    let spill = async {
        for _ in 0..if spills { 8 } else { 0 } {
            time::sleep(Duration::from_millis(seed % 500)).await;
            let _ = stream.spill().await;
        }
    };
    join3(node(0), node(1), spill).await;
    stream.with(|state| state.fault_rate = 0.0);
    // Lets the requests that are still under way arrive.
    time::sleep(Duration::from_secs(5)).await;
    let last = Owner::open(&stream, epochs.get() + 1)
        .await
        .map_err(|it| it.to_string())?;
    let errors = errors.into_inner();
    if let Some(error) = errors
        .iter()
        .find(|it| !matches!(it, Error::Fenced | Error::Nats(_)))
    {
        return Err(error.to_string());
    }
    if let Some(entries) = seen
        .borrow()
        .iter()
        .find(|it| !last.entries.starts_with(it))
    {
        return Err(format!(
            "an owner saw {entries:?}, but the log has {:?}",
            last.entries
        ));
    }
    coverage.acknowledged += last.entries.len();
    coverage.fenced += errors.iter().filter(|it| **it == Error::Fenced).count();
    let first = stream.bounds().await.unwrap().start;
    coverage.spilled += usize::from(!stream.spills().before(first).await.unwrap().is_empty());
    coverage.trimmed +=
        usize::from(!spills && stream.with(|state| !state.messages.contains_key(&1)));
    Ok(())
}

#[test]
fn rival_owners_lose_nothing_that_was_acknowledged() {
    let (mut coverage, seeds) = (Coverage::default(), volume(200, 2_000));
    for seed in 0..seeds {
        assert_eq!(
            run(contend(seed, true, &mut coverage)),
            Ok(()),
            "seed {seed}"
        );
    }
    let Coverage {
        acknowledged,
        fenced,
        trimmed,
        spilled,
    } = coverage;
    let seeds = seeds as usize;
    assert!(
        acknowledged > 5 * seeds && fenced > seeds && trimmed > seeds / 4 && spilled > seeds / 20,
        "{coverage:?}"
    );
}

#[test]
fn without_the_fence_the_check_fails() {
    let fails = |&seed: &u64| run(contend(seed, false, &mut Coverage::default())).is_err();
    assert!((0..50).filter(fails).count() > 25);
}

#[test]
fn a_log_that_has_lost_either_end_is_refused() {
    run(async {
        let stream = SimulatedStream::new(0);
        let mut owner = Owner::open(&stream, 1).await.unwrap();
        owner.append(1).await.unwrap();
        let open = async |epoch, reached| {
            Log::open(stream.clone(), epoch, reached, |_| Ok(()))
                .await
                .map(drop)
        };
        let short = Err(Error::Damaged("it ends at 2 but had reached 3".into()));
        // A fence would lengthen the log, and hide the loss from the next attempt.
        assert_eq!((open(2, 3).await, open(3, 3).await), (short.clone(), short));
        stream.with(|state| state.messages.remove(&1));
        let headless = Error::Damaged("its messages before 2 were removed".into());
        assert_eq!(open(4, 2).await, Err(headless));
    });
}

/// Returns a log with this many entries, which was never trimmed.
async fn filled(entries: usize) -> (SimulatedStream, Owner) {
    let stream = SimulatedStream::new(0);
    let mut owner = Owner::open(&stream, 1).await.unwrap();
    for _ in 0..entries {
        owner.append(1).await.unwrap();
    }
    (stream, owner)
}

#[tokio::test(start_paused = true)]
async fn the_answer_of_a_former_leader_is_not_taken_for_a_loss() {
    let (stream, _) = filled(1).await;
    stream.with(|state| state.stale_answers = 30);
    assert_eq!(Log::open(stream, 2, 2, |_| Ok(())).await.unwrap().last(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_next_owner_finishes_a_trim_and_deletes_the_spills() {
    let (stream, mut first) = filled(4).await;
    stream.spill().await.unwrap();
    for _ in 0..5 {
        first.append(1).await.unwrap();
    }
    for (epoch, spilled) in [(2, 4), (3, 0)] {
        let spills = stream.spills().before(5).await.unwrap();
        assert_eq!(spills.into_iter().flatten().count(), spilled);
        let mut next = Owner::open(&stream, epoch).await.unwrap();
        assert_eq!((next.entries.len(), next.log.can_trim()), (9, spilled > 0));
        next.log.trim().await.unwrap();
        time::sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_has_the_state_at_its_end_or_fails() {
    let (stream, mut owner) = filled(10).await;
    owner.log.trim().await.unwrap();
    let end = owner.log.last() + 1;
    for _ in 0..8 {
        time::sleep(Duration::from_secs(1)).await;
        let (copy, mut empty) = filled(0).await;
        empty
            .log
            .append(&export(&stream, end).await.unwrap())
            .await
            .unwrap();
        assert_eq!(Owner::open(&copy, 2).await.unwrap().entries, [1; 10]);
        owner.append(1).await.unwrap();
        stream.spill().await.unwrap();
    }
    owner.log.trim_now().await.unwrap();
    time::sleep(Duration::from_secs(1)).await;
    assert!(matches!(export(&stream, end).await, Err(Error::Backup(_))));
}

#[tokio::test]
async fn a_stored_spill_is_read_unless_it_is_damaged() {
    let (objects, stored) = (Objects::in_memory(), include_bytes!("../../tests/spill-1"));
    let spills = Spills::new(objects.clone());
    objects.put("7.9", stored[..].into()).await.unwrap();
    for end in [8, 9] {
        assert_eq!(spills.before(end).await.unwrap().pop(), Some(7..9));
    }
    assert_eq!(spills.read(&(7..9)).await.unwrap(), ["one", "two"]);
    objects.put("7.9", stored[1..].into()).await.unwrap();
    assert!(matches!(spills.read(&(7..9)).await, Err(Error::Damaged(_))));
}

#[test]
fn an_append_is_failing_only_while_it_is_repeated() {
    run(async {
        let stream = SimulatedStream::new(0);
        let failing = || stream.retries().find(PATIENCE, |_| true);
        let mut owner = Owner::open(&stream, 1).await.unwrap();
        stream.with(|state| state.fault_rate = 1.0);
        let outage = async {
            time::sleep(2 * PATIENCE).await;
            assert_eq!(failing().map(|it| it.request), Some(Request::Append(0)));
            stream.with(|state| state.fault_rate = 0.0);
        };
        tokio::join!(owner.append(10), outage).0.unwrap();
        assert!(failing().is_none());
    });
}

#[test]
fn a_limit_that_falls_during_an_append_fails_the_log_and_its_next_owner_obeys_it() {
    run(async {
        let stream = SimulatedStream::new(0);
        let mut owner = Owner::open(&stream, 1).await.unwrap();
        stream.with(|state| state.fault_rate = 1.0);
        let reload = async {
            time::sleep(Duration::from_secs(1)).await;
            stream.with(|state| (state.fault_rate, state.message_bytes_max) = (0.0, 128));
        };
        let append = time::timeout(PATIENCE, owner.append(1_000));
        let (appended, ()) = tokio::join!(append, reload);
        assert!(
            matches!(appended, Ok(Err(Error::Options(_)))),
            "{appended:?}"
        );
        let mut next = Owner::open(&stream, 2).await.unwrap();
        next.append(1_000).await.unwrap();
        assert_eq!(Owner::open(&stream, 3).await.unwrap().entries, [2]);
    });
}

/// The messages that format 1 has for the records below.
const FORMAT_1: &str = include_str!("../../tests/format-1.hex");

#[test]
fn format_1_is_read_and_written() {
    let part = Part {
        epoch: 300,
        file: 1 << 63 | 5,
        offset: 4_096,
        bytes: 8_192,
    };
    let writes = vec![("kept".into(), Some("1".into())), ("gone".into(), None)];
    let records = [
        Record::Create {
            file: 1,
            bytes: 65_536,
            header: "one".into(),
        },
        Record::Create {
            file: 2,
            bytes: 65_536,
            header: "two".into(),
        },
        Record::Write {
            file: 2,
            offset: 4_096,
            bytes: 4_096,
            data: "block".into(),
        },
        Record::Part(part),
        Record::Table { table: 1, writes },
        Record::Remove { file: 1 },
    ];
    assert_eq!(part.object(), "300-8000000000000005-4096");
    run(async {
        let stream = SimulatedStream::new(0);
        stream.with(|state| state.message_bytes_max = 64);
        let mut log = Log::open(stream.clone(), 300, 0, |_| Ok(())).await.unwrap();
        log.append(&records).await.unwrap();
        log.trim().await.unwrap();
        assert_eq!(to_hex(&stream), FORMAT_1);
        let mut replayed = Vec::new();
        let each = |record: &Record| {
            replayed.push(record.clone());
            Ok(())
        };
        let next = Log::open(stream, 301, 0, each).await.unwrap();
        assert_eq!(replayed[..records.len()], records);
        assert_eq!(*next.manifest().borrow(), *log.manifest().borrow());
    });
}

/// A fence, and a compressed batch in two pieces.
const FORMAT_2: &str = include_str!("../../tests/format-2.hex");

#[test]
fn format_2_is_read_and_large_batches_have_it() {
    let records = [Record::Write {
        file: 1,
        offset: 4_096,
        bytes: 20_480,
        data: "block".repeat(4_000).into(),
    }];
    run(async {
        let (written, stored) = (SimulatedStream::new(0), SimulatedStream::new(0));
        written.with(|state| state.message_bytes_max = 80);
        let mut log = Log::open(written.clone(), 1, 0, |_| Ok(())).await.unwrap();
        log.append(&records).await.unwrap();
        // The exact bytes depend on the compressor's version.
        assert!(to_hex(&written).len() < 1_000);
        for (sequence, line) in (1..).zip(FORMAT_2.lines()) {
            let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
            let message = Bytes::from_iter((0..line.len()).step_by(2).map(byte));
            stored.append(sequence, message).await.unwrap();
        }
        for stream in [written, stored] {
            let mut replayed = Vec::new();
            let each = |record: &Record| {
                replayed.push(record.clone());
                Ok(())
            };
            Log::open(stream, 2, 0, each).await.unwrap();
            assert_eq!(replayed, records);
        }
    });
}

/// Returns a line for each message.
fn to_hex(stream: &SimulatedStream) -> String {
    let line =
        |message: &Bytes| String::from_iter(message.iter().map(|it| format!("{it:02x}"))) + "\n";
    stream.with(|it| it.messages.values().map(line).collect())
}
