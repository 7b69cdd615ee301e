//! Instruction count baselines, measured by callgrind with Rust 1.95 and the `bench` profile.
//!
//! A benchmark fails if it exceeds its baseline by more than [`SLACK_PERCENT`]. Explain any change
//! to a baseline in its commit message.

use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig};

/// Tolerance for libc choosing a different `memcpy` on each CPU.
const SLACK_PERCENT: u64 = 2;

/// Instructions per run, by benchmark name.
const BASELINE: &[(&str, u64)] = &[
    ("spsc_push_pop_1000", 35_033),
    ("spsc_by_16_1000", 26_442),
    ("slots_push_pop_64b_1000", 95_122),
    ("priority_push_pop_1000", 110_033),
    ("priority_by_16_1000", 119_011),
    ("publish_100", 25_379),
    ("publish_dispatch_ack_1_x100", 244_154),
    ("dispatch_100", 9_213),
    ("dispatch_1_scope_100", 11_136),
    ("dispatch_3_scopes_100", 12_750),
    ("ack_100", 24_823),
    ("lone_message_x1000", 2_725_239),
    ("recorded_lone_message_x1000", 2_739_156),
    ("lone_message_without_idle_turns_x1024", 614_400),
    ("stream_x10000", 2_500_000),
    ("empty_turn_x1000", 549_423),
    ("limits_off_1_x100", 54_931),
    ("limits_1_scope_1_x100", 97_531),
    ("limits_3_scopes_1_x100", 216_031),
    ("limits_off_100", 2_948),
    ("limits_1_scope_100", 3_374),
    ("limits_3_scopes_100", 4_559),
    ("commit_1", 13_196),
    ("commit_100", 97_824),
    ("wire_send_100", 120_645),
    ("wire_ack_100", 166_164),
    ("wire_flow_100", 59_761),
    ("wire_message_100", 52_530),
];

/// Returns a configuration that enforces the baseline of `name`.
pub(crate) fn limit(name: &str) -> LibraryBenchmarkConfig {
    let (_, instructions) = BASELINE
        .iter()
        .find(|(n, _)| *n == name)
        .expect("each bench has a baseline");
    let most = instructions * (100 + SLACK_PERCENT) / 100;
    let mut config = LibraryBenchmarkConfig::default();
    config.tool(Callgrind::default().hard_limits([(EventKind::Ir, most)]));
    config
}
