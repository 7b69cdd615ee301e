//! `pelton cluster move`, `unpin`, `drain` and `resume`.

use pelton_client::{Method, path_segment};
use pelton_load::text::printable;

use crate::args::AdminArgs;
use crate::args::cluster::{NodeArgs, ShardArgs};
use crate::outcome::{CliError, print};

pub(super) fn pin(ShardArgs { shard, admin }: &ShardArgs, node: &str) -> Result<(), CliError> {
    let path = format!("shards/{shard}/pin?node={}", path_segment(node));
    let result = format!("logical shard {shard} is pinned to node {node}");
    direct(admin, Method::PUT, &path, &result)
}

pub(super) fn unpin(ShardArgs { shard, admin }: &ShardArgs) -> Result<(), CliError> {
    let result = format!("logical shard {shard} is left to the balancer");
    direct(
        admin,
        Method::DELETE,
        &format!("shards/{shard}/pin"),
        &result,
    )
}

pub(super) fn drain(NodeArgs { node, admin }: &NodeArgs) -> Result<(), CliError> {
    let result = format!("node {node} is drained");
    direct(admin, Method::PUT, &drain_path(node), &result)
}

pub(super) fn resume(NodeArgs { node, admin }: &NodeArgs) -> Result<(), CliError> {
    let result = format!("node {node} can own logical shards");
    direct(admin, Method::DELETE, &drain_path(node), &result)
}

fn drain_path(node: &str) -> String {
    format!("nodes/{}/drain", path_segment(node))
}

fn direct(admin: &AdminArgs, method: Method, path: &str, result: &str) -> Result<(), CliError> {
    let unfinished = admin
        .client()?
        .call(method, &format!("/pelton/cluster/{path}"), "")?;
    match unfinished.is_empty() {
        true => print(&format!("{}\n", printable(result))),
        false => Err(CliError::Failed(
            "the change is stored, but logical shards are still moving; repeat the command to wait longer, or see `pelton cluster status`".to_owned(),
        )),
    }
}
