//! The segment log without a disk: entries of one message and 64 bytes, from append to trim.

use gungraun::prelude::*;

use crate::{baseline::limit, disk::BenchLog};

fn committed() -> BenchLog {
    let mut log = BenchLog::new(64, true);
    log.append(250);
    log.commit();
    assert_eq!(log.reopened(), 250);
    BenchLog::warm(64)
}

#[library_benchmark(config = limit("commit_1"))]
#[bench::run(committed())]
fn commit_1(mut log: BenchLog) -> BenchLog {
    log.append(1);
    log.commit();
    assert_eq!(log.consume(), 1);
    log
}

#[library_benchmark(config = limit("commit_100"))]
#[bench::run(committed())]
fn commit_100(mut log: BenchLog) -> BenchLog {
    log.append(100);
    log.commit();
    assert_eq!(log.consume(), 100);
    log
}

library_benchmark_group!(name = storage_group, benchmarks = [commit_1, commit_100]);
