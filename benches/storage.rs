//! CPU cost of the log's append, commit, read and trim.
//!
//! The disk discards all writes, which leaves encoding, checksums, the index and the tail cache.

mod disk;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};

use crate::disk::BenchLog;

/// Checks that committed entries are recoverable and stay cached until consumed.
fn check() {
    for (body_bytes, entries) in [(0, 1), (64, 100), (4_096, 100), (100_000, 30)] {
        let mut log = BenchLog::new(body_bytes, true);
        log.append(entries);
        log.commit();
        assert_eq!(log.reopened(), entries, "{body_bytes} bytes");
        let mut log = BenchLog::new(body_bytes, true);
        log.append(entries);
        log.commit();
        assert_eq!(
            (log.consume(), log.consume()),
            (entries, 0),
            "{body_bytes} bytes"
        );
    }
}

fn commit(criterion: &mut Criterion) {
    check();
    let mut group = criterion.benchmark_group("append_commit_run_trim");
    for (body_bytes, entries) in [(64, 1), (64, 100), (256, 100), (4_096, 100)] {
        let mut log = BenchLog::warm(body_bytes);
        group.throughput(Throughput::Elements(entries));
        group.bench_function(format!("{entries}_of_{body_bytes}b"), |bencher| {
            bencher.iter(|| {
                log.append(entries);
                log.commit();
                assert_eq!(log.consume(), entries);
            });
        });
    }
}

criterion_group!(benches, commit);
criterion_main!(benches);
