//! Lists the topics of one tenant or namespace, without visiting those of the others.

use pelton_shard::broker::{Reply, Request, ShardOp};
use pelton_shard::{NoReply, ShardHandle};
use pelton_wire::Namespace;

/// Passes the names that a shard has in `scope`, or without one all its names, to `each` in pages.
pub(crate) async fn topic_names(
    shard: &ShardHandle,
    scope: Option<&str>,
    mut each: impl FnMut(Vec<String>),
) -> Result<(), NoReply> {
    let Some(scope) = scope else {
        return shard.topic_names(each).await;
    };
    // A topic keeps the spelling that created it, and each spelling is one range of the sorted names.
    for domain in ["", "persistent://", "non-persistent://"] {
        let prefix = format!("{domain}{scope}/");
        let mut next = Some(prefix.clone());
        while let Some(after) = next.filter(|it| it.starts_with(&prefix)) {
            next = page(shard, after, |it| it.starts_with(&prefix), &mut each).await?;
        }
    }
    // Short names lie between those ranges.
    let is_default = scope == Namespace::DEFAULT.tenant || scope == Namespace::DEFAULT.to_string();
    let mut next = is_default.then(String::new);
    while let Some(mut after) = next {
        if let Some((head, _)) = after.split_once('/') {
            after = format!("{head}/{}", char::MAX).max(after);
        }
        next = page(shard, after, |it| !it.contains('/'), &mut each).await?;
    }
    Ok(())
}

/// Returns where the next page begins.
async fn page(
    shard: &ShardHandle,
    after: String,
    selects: impl Fn(&str) -> bool,
    each: impl FnOnce(Vec<String>),
) -> Result<Option<String>, NoReply> {
    let request = Request::Shard(ShardOp::NamesPage { after });
    let Ok(Reply::NamesPage(page)) = shard.call(request).await else {
        return Err(NoReply);
    };
    // Copied, so that the shard can reuse the page's memory.
    each(
        page.content
            .iter()
            .filter(|it| selects(it))
            .cloned()
            .collect(),
    );
    Ok(page.next)
}
