//! Recording 1,000 latencies with the shard's own recorder, and with `hdrhistogram`.
//!
//! These are compared with each other. The baselines of whole turns guard the recorder's cost.

use std::hint::black_box;

use gungraun::prelude::*;
use pelton_metrics::{Recorder, hdrhistogram};

use crate::latencies::{empty_hdr, samples};

type Own = (Recorder, Vec<u64>);
type Library = (hdrhistogram::Histogram<u64>, Vec<u64>);

#[library_benchmark]
#[bench::run((Recorder::default(), samples()))]
fn recorder_1000((mut recorder, samples): Own) -> Own {
    for &ns in &samples {
        black_box(&mut recorder).record(ns);
    }
    (recorder, samples)
}

#[library_benchmark]
#[bench::run((empty_hdr(), samples()))]
fn hdrhistogram_1000((mut hdr, samples): Library) -> Library {
    for &ns in &samples {
        assert!(black_box(&mut hdr).record(ns).is_ok());
    }
    (hdr, samples)
}

library_benchmark_group!(
    name = histogram_group,
    benchmarks = [recorder_1000, hdrhistogram_1000]
);
