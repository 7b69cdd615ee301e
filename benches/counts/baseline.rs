//! Instruction count baselines, measured by callgrind with Rust 1.95 and the `dist` profile.
//!
//! A benchmark fails if it exceeds its baseline by more than [`SLACK_PERCENT`]. Explain any change
//! to a baseline in its commit message.

use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig};

/// Tolerance for libc choosing a different `memcpy` on each CPU.
const SLACK_PERCENT: u64 = 2;

/// Instructions per run, by benchmark name.
const BASELINE: &[(&str, u64)] = &[
    ("spsc_push_pop_1000", 39_045),
    ("spsc_by_16_1000", 27_042),
    ("slots_push_pop_64b_1000", 95_122),
    ("priority_push_pop_1000", 110_033),
    ("publish_100", 27_625),
    ("publish_dispatch_ack_1_x100", 274_759),
    ("dispatch_100", 8_745),
    ("dispatch_1_scope_100", 10_039),
    ("dispatch_3_scopes_100", 11_550),
    ("ack_100", 22_738),
    ("lone_message_x1000", 1_097_080),
    ("recorded_lone_message_x1000", 1_197_150),
    ("lone_message_without_idle_turns_x1024", 544_846),
    ("stream_x10000", 3_540_787),
    ("stream_with_ids_x10000", 11_501_791),
    ("pool_stream_x10000", 5_401_832),
    ("keyed_pool_0_x10000", 35_936_596),
    ("keyed_pool_5000_x10000", 43_629_072),
    ("keyed_pool_300000_x10000", 44_504_481),
    ("keyed_pool_4_keys_x10000", 72_674_377),
    ("key_shared_backlog_x10000", 24_906_722),
    ("empty_turn_x1000", 607_405),
    ("limits_off_1_x100", 54_931),
    ("limits_1_scope_1_x100", 95_243),
    ("limits_3_scopes_1_x100", 203_043),
    ("limits_off_100", 2_948),
    ("limits_1_scope_100", 3_374),
    ("limits_3_scopes_100", 4_441),
    ("commit_1", 13_463),
    ("commit_100", 100_287),
    ("wire_send_100", 99_422),
    ("wire_ack_100", 111_034),
    ("wire_flow_100", 36_133),
    ("wire_message_100", 32_330),
    ("wait_on_partitions_1", 97_807),
    ("wait_on_partitions_16", 122_625),
    ("wait_on_partitions_256", 137_407),
];

/// The rows of `growth.rs`: the instructions and the wake-ups of all deliveries, and the bytes for each message
/// of a backlog.
const GROWTH: &[(&str, [u64; 3])] = &[
    ("one_of_each", [6_237_206, 1_280, 184]),
    ("senders_16", [6_663_973, 1_280, 214]),
    ("senders_256", [7_461_659, 1_280, 183]),
    ("threads_1", [16_975_663, 1_280, 199]),
    ("threads_16", [17_881_517, 1_280, 199]),
    ("threads_256", [18_696_946, 1_280, 201]),
    ("workers_16", [6_648_347, 1_280, 182]),
    ("workers_256", [6_824_868, 1_280, 182]),
    ("priorities_4", [33_321_355, 2_304, 557]),
    ("priorities_256", [33_582_777, 2_304, 557]),
    ("partitions_16", [7_620_440, 1_280, 204]),
    ("partitions_256", [12_763_660, 1_280, 357]),
    ("subscriptions_16", [3_450_689, 1_045, 193]),
    ("subscriptions_256", [6_974_061, 1_032, 232]),
    ("shards_16", [3_954_387, 86, 204]),
    ("shards_64", [9_501_878, 24, 208]),
];

fn with_slack(baseline: u64) -> u64 {
    baseline * (100 + SLACK_PERCENT) / 100
}

/// Panics if a row of `growth.rs` has taken more wake-ups or memory than its baseline.
pub(crate) fn check_growth(name: &str, wake_ups: u64, bytes: u64) {
    let row = GROWTH.iter().find(|it| it.0 == name);
    let [_, wake_ups_max, bytes_max] = row.expect("each row has a baseline").1.map(with_slack);
    println!("{name}: {wake_ups} wake-ups, {bytes} bytes");
    assert!(
        wake_ups <= wake_ups_max && bytes <= bytes_max,
        "{name} takes {wake_ups} wake-ups and {bytes} bytes, of at most {wake_ups_max} and {bytes_max}"
    );
}

/// Returns a configuration that enforces the baseline of `name`.
pub(crate) fn limit(name: &str) -> LibraryBenchmarkConfig {
    let growth = GROWTH
        .iter()
        .map(|&(name, [instructions, ..])| (name, instructions));
    let row = BASELINE
        .iter()
        .copied()
        .chain(growth)
        .find(|it| it.0 == name);
    let most = with_slack(row.expect("each bench has a baseline").1);
    let mut config = LibraryBenchmarkConfig::default();
    config.tool(Callgrind::default().hard_limits([(EventKind::Ir, most)]));
    config
}
