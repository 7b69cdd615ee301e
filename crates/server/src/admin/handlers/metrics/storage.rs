//! The series of disk use and collection work.

use pelton_metrics::{Kind, Page};
use pelton_shard::broker::StorageStats;

use crate::admin::context::Context;

type Get = fn(&StorageStats) -> u64;

#[rustfmt::skip]
const FAMILIES: [(&str, Kind, &str, Get); 9] = [
    ("pelton_storage_disk_bytes", Kind::Gauge, "Bytes of the segments and packs.", |it| it.disk_bytes),
    ("pelton_storage_live_bytes", Kind::Gauge, "Stored bytes of the entries that are still needed.", |it| it.live_bytes),
    ("pelton_storage_packs", Kind::Gauge, "Pack files.", |it| it.packs),
    ("pelton_storage_pack_bytes", Kind::Gauge, "Bytes of the packs.", |it| it.pack_bytes),
    ("pelton_storage_index_bytes", Kind::Gauge, "Bytes of the index that are in memory.", |it| it.index_bytes),
    ("pelton_storage_packs_written_total", Kind::Counter, "Packs written.", |it| it.packs_written),
    ("pelton_storage_collected_bytes_total", Kind::Counter, "Bytes copied into packs.", |it| it.collected_bytes),
    ("pelton_storage_collections_failed_total", Kind::Counter, "Collections that failed.", |it| it.collections_failed),
    ("pelton_storage_index_pages_read_total", Kind::Counter, "Index pages read from disk.", |it| it.index_pages_read),
];

/// Writes the series of each shard that is still running.
pub(super) async fn write(page: &mut Page, cx: &Context) {
    let mut shards = Vec::new();
    for shard in &cx.shared().handles {
        if let Ok(stats) = shard.storage_stats().await {
            shards.push((shard.index().to_string(), stats));
        }
    }
    for (name, kind, help, get) in FAMILIES {
        page.family(name, kind, help);
        for (shard, stats) in &shards {
            page.number(&[("shard", shard)], get(stats));
        }
    }
}
