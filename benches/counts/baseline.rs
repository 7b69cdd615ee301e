//! Instruction count baselines, measured by callgrind with Rust 1.100 and the `dist` profile.
//!
//! A benchmark fails if it exceeds its baseline by more than [`SLACK_PERCENT`]. Explain any change
//! to a baseline in its commit message.

use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig};

/// Tolerance for libc choosing a different `memcpy` on each CPU.
const SLACK_PERCENT: u64 = 2;

/// Instructions per run, by benchmark name.
const BASELINE: &[(&str, u64)] = &[
    ("spsc_push_pop_1000", 39_045),
    ("spsc_by_16_1000", 29_302),
    ("slots_push_pop_64b_1000", 95_576),
    ("priority_push_pop_1000", 98_040),
    ("publish_100", 27_336),
    ("publish_dispatch_ack_1_x100", 278_690),
    ("dispatch_100", 10_005),
    ("dispatch_1_scope_100", 11_383),
    ("dispatch_3_scopes_100", 12_817),
    ("ack_100", 23_118),
    ("lone_message_x1000", 1_148_434),
    ("recorded_lone_message_x1000", 1_231_971),
    ("lone_message_without_idle_turns_x1024", 539_931),
    ("stream_x10000", 3_560_704),
    ("stream_with_ids_x10000", 15_830_444),
    ("pool_stream_x10000", 5_602_713),
    ("keyed_pool_0_x10000", 37_536_245),
    ("keyed_pool_5000_x10000", 44_573_239),
    ("keyed_pool_300000_x10000", 45_498_370),
    ("keyed_pool_4_keys_x10000", 74_217_701),
    ("key_shared_backlog_x10000", 24_352_104),
    ("empty_turn_x1000", 633_510),
    ("limits_off_1_x100", 53_343),
    ("limits_1_scope_1_x100", 93_441),
    ("limits_3_scopes_1_x100", 200_041),
    ("limits_off_100", 2_350),
    ("limits_1_scope_100", 2_749),
    ("limits_3_scopes_100", 3_815),
    ("commit_1", 13_893),
    ("commit_100", 97_563),
    ("wire_send_100", 97_647),
    ("wire_ack_100", 108_636),
    ("wire_flow_100", 36_133),
    ("wire_message_100", 33_435),
    ("wait_on_partitions_1", 94_507),
    ("wait_on_partitions_16", 125_223),
    ("wait_on_partitions_256", 139_407),
];

/// The rows of `growth.rs`: the instructions and the wake-ups of all deliveries, and the bytes for each message
/// of a backlog.
const GROWTH: &[(&str, [u64; 3])] = &[
    ("one_of_each", [6_501_159, 1_280, 184]),
    ("senders_16", [6_758_266, 1_280, 214]),
    ("senders_256", [7_703_757, 1_280, 183]),
    ("threads_1", [19_500_538, 1_280, 199]),
    ("threads_16", [20_210_781, 1_280, 199]),
    ("threads_256", [21_010_482, 1_280, 201]),
    ("workers_16", [6_933_981, 1_280, 182]),
    ("workers_256", [7_263_553, 1_280, 182]),
    ("priorities_4", [32_281_877, 2_304, 557]),
    ("priorities_256", [32_638_406, 2_304, 557]),
    ("partitions_16", [8_043_994, 1_280, 204]),
    ("partitions_256", [13_427_233, 1_280, 357]),
    ("subscriptions_16", [3_485_542, 1_045, 193]),
    ("subscriptions_256", [6_772_985, 1_032, 232]),
    ("shards_16", [4_048_303, 86, 204]),
    ("shards_64", [9_708_713, 24, 208]),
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
