//! The metrics of the memory budget.

use pelton_metrics::{Kind, Page};
use pelton_shard::{Control, reply};

use crate::admin::context::{Context, push, receive};
use crate::admin::response::Result;

/// Asks every shard, so none may be stuck.
pub(super) async fn metrics(page: &mut Page, cx: &Context) -> Result<()> {
    let mut shards = Vec::new();
    for shard in &cx.shared().handles {
        let (to, from) = reply();
        push(shard, Control::Memory(to)).await?;
        shards.push((shard.index().to_string(), receive(from).await?));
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
    Ok(())
}
