//! The metrics of the memory budget.

use pelton_metrics::{Kind, Page};
use pelton_shard::{Control, reply};

use crate::admin::context::{Context, push, receive};

/// Leaves out a shard that does not answer.
pub(super) async fn metrics(page: &mut Page, cx: &Context) {
    let mut shards = Vec::new();
    for shard in &cx.shared().handles {
        let (to, from) = reply();
        if push(shard, Control::Memory(to)).await.is_ok()
            && let Ok(memory) = receive(from).await
        {
            shards.push((shard.index().to_string(), memory));
        }
    }
    let help = "The shard's share of the memory limit.";
    page.family("pelton_memory_limit_bytes", Kind::Gauge, help);
    for (shard, memory) in &shards {
        page.number(&[("shard", shard)], memory.limit);
    }
    page.family(
        "pelton_memory_bytes",
        Kind::Gauge,
        "Memory of the shard, by use.",
    );
    for (shard, memory) in &shards {
        for (name, bytes) in memory.uses() {
            page.number(&[("shard", shard), ("use", name)], bytes);
        }
    }
}
