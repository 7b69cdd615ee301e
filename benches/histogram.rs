//! The cost of recording a latency: the shard's own recorder against `hdrhistogram`.
//!
//! The recorder should stay only while it is faster. `histogram` is what would replace it:
//! `hdrhistogram` together with the exact sum and extremes.

mod latencies;

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use pelton_metrics::{Histogram, Recorder, SHARD_DIGITS};

use crate::latencies::{empty_hdr, samples};

/// Checks that both put the samples into the same buckets.
fn check() {
    let (mut recorder, mut hdr) = (Recorder::default(), empty_hdr());
    for value in samples() {
        recorder.record(value);
        hdr.record(value).expect("within the range");
    }
    let mut drained = Histogram::new(SHARD_DIGITS);
    recorder.drain_into(&mut drained);
    assert!(*drained.as_hdr() == hdr && hdr.len() == 1_000);
}

fn record(criterion: &mut Criterion) {
    check();
    let samples = samples();
    let mut group = criterion.benchmark_group("record_latency");
    group.throughput(Throughput::Elements(samples.len() as u64));
    // A shard records once per turn, so no state may stay in registers between samples.
    let mut recorder = Recorder::default();
    group.bench_function("recorder", |bencher| {
        bencher.iter(|| (samples.iter()).for_each(|&ns| black_box(&mut recorder).record(ns)));
    });
    let mut hdr = empty_hdr();
    group.bench_function("hdrhistogram", |bencher| {
        bencher.iter(|| (samples.iter()).try_for_each(|&ns| black_box(&mut hdr).record(ns)));
    });
    let mut histogram = Histogram::new(SHARD_DIGITS);
    group.bench_function("histogram", |bencher| {
        bencher.iter(|| (samples.iter()).for_each(|&ns| black_box(&mut histogram).record(ns)));
    });
}

criterion_group!(benches, record);
criterion_main!(benches);
