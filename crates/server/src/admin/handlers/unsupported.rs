//! Recognizes the routes of Pulsar's features that Pelton does not have.
//!
//! They get 405, with a reason that names the feature.

use crate::admin::response::HttpError;

/// Returns the error for a segment of a path without a route, if it belongs to such a feature.
pub(in crate::admin) fn feature(segment: &str) -> Option<HttpError> {
    let missing = match segment {
        "functions" | "packages" | "transactions" | "worker" | "worker-stats" => {
            "functions, packages or transactions"
        }
        "sink" | "sinks" | "source" | "sources" => "functions or connectors",
        "replication"
        | "replicatorDispatchRate"
        | "replicatedSubscriptionStatus"
        | "allowedClusters"
        | "peers" => "geo-replication",
        "bundle" | "bundles" | "ownedNamespaces" => "namespace bundles",
        range if range.starts_with("0x") && range.contains("_0x") => "namespace bundles",
        _ => return None,
    };
    Some(HttpError::not_allowed(
        format!("this server has no {missing}"),
        "",
    ))
}
