//! The flags that name a cluster, and `pelton cluster`.

use std::path::{Path, PathBuf};

use pelton_cluster::{Options, SEGMENT_BYTES, SHARDS_MAX};
use pelton_server::ClusterName;
use pelton_shard::text::{self, REDACTED};
use serde::{Serialize, Serializer};

use super::AdminArgs;
use super::values::segment_bytes;
use crate::outcome::CliError;

#[derive(Clone, Debug, clap::Args, Serialize)]
pub(crate) struct ClusterFlags {
    /// Comma-separated URLs of the NATS servers that replicate the log, e.g. nats://a:4222; makes this a
    /// node of a cluster
    #[arg(long, value_name = "URLS", value_delimiter = ',', action = clap::ArgAction::Set)]
    #[serde(serialize_with = "without_secrets")]
    pub(crate) cluster: Vec<String>,

    /// Object store for a cluster's backlog, s3://BUCKET/PREFIX; the AWS_* variables give its endpoint
    /// and credentials
    #[arg(long, value_name = "URL")]
    #[serde(serialize_with = "without_keys")]
    pub(crate) object_store: Option<String>,

    /// Number of logical shards, which is fixed when the cluster is created; if unset, 12
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(SHARDS_MAX)))]
    pub(crate) cluster_shards: Option<u32>,

    /// Name of this node in the cluster's reports; if unset, the host name
    #[arg(long, value_name = "NAME")]
    pub(crate) node_name: Option<String>,

    /// NATS credentials file; a user and password, or a token, go in the URL instead
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_credentials: Option<PathBuf>,

    /// CA certificates of the NATS servers, PEM; TLS is then required
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_tls_ca: Option<PathBuf>,

    /// Client certificate chain for NATS, PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_tls_cert: Option<PathBuf>,

    /// Private key of that certificate, PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_tls_key: Option<PathBuf>,
}

fn without_secrets<S: Serializer>(urls: &[String], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(urls.iter().enumerate().map(|(index, url)| {
        // A comma in a password splits its URL.
        let mut rest = urls[index + 1..]
            .iter()
            .take_while(|it| !it.contains("://"));
        match url.rsplit_once('@') {
            _ if rest.any(|it| it.contains('@')) => REDACTED.to_owned(),
            Some((before, host)) => {
                let scheme = before.find("://").map_or("", |at| &before[..at + 3]);
                text::argument_without_secrets(&format!("{scheme}{REDACTED}@{host}"))
            }
            None => text::argument_without_secrets(url),
        }
    }))
}

fn without_keys<S: Serializer>(url: &Option<String>, serializer: S) -> Result<S::Ok, S::Error> {
    url.as_deref()
        .map(text::argument_without_secrets)
        .serialize(serializer)
}

impl ClusterFlags {
    /// Returns `None` if no flag asks for a cluster.
    pub(crate) fn options(
        &self,
        name: &ClusterName,
        cache: &Path,
    ) -> Result<Option<Options>, CliError> {
        let usage = |text: &str| Err(CliError::Usage(text.to_owned()));
        let files = [
            &self.cluster_credentials,
            &self.cluster_tls_ca,
            &self.cluster_tls_cert,
            &self.cluster_tls_key,
        ];
        let has_others = self.cluster_shards.is_some()
            || self.node_name.is_some()
            || files.iter().any(|it| it.is_some());
        let object_store = match (self.cluster.is_empty(), &self.object_store) {
            (true, None) if !has_others => return Ok(None),
            (false, Some(url)) => url.clone(),
            _ => return usage("a cluster needs both --cluster and --object-store"),
        };
        if self.cluster_tls_cert.is_some() != self.cluster_tls_key.is_some() {
            return usage("--cluster-tls-cert and --cluster-tls-key go together; give both");
        }
        Ok(Some(Options {
            servers: self.cluster.iter().map(|it| it.trim().to_owned()).collect(),
            credentials: self.cluster_credentials.clone(),
            tls_ca: self.cluster_tls_ca.clone(),
            tls_identity: self
                .cluster_tls_cert
                .clone()
                .zip(self.cluster_tls_key.clone()),
            object_store,
            name: name.to_string(),
            node: self
                .node_name
                .clone()
                .unwrap_or_else(pelton_shard::host_name),
            shards: self.cluster_shards,
            capacity: None,
            memory_limit: None,
            authenticates: false,
            cache: cache.to_owned(),
        }))
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Cluster {
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    /// Shows the nodes and the owner of each logical shard; exits with 1 if a shard is not served or a node is failing
    Status {
        #[command(flatten)]
        admin: AdminArgs,
        /// Prints JSON
        #[arg(long)]
        json: bool,
    },
    /// Moves a logical shard to a node, and pins it there
    Move {
        #[command(flatten)]
        shard: ShardArgs,
        /// The name of the node
        node: String,
    },
    /// Leaves a moved logical shard to the balancer again
    Unpin(ShardArgs),
    /// Moves all logical shards off a node and keeps them off, also after it restarts
    Drain(NodeArgs),
    /// Lets a drained node own logical shards again
    Resume(NodeArgs),
    /// Creates a cluster with the contents of a stopped server's data directory, which is not changed
    Import(Import),
    /// Copies a cluster, running or stopped, to a new directory on this machine
    Backup(Backup),
    /// Checks a backup, and creates a cluster from it
    Restore(Backup),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ShardArgs {
    /// The number of the logical shard; `pelton explain TOPIC` shows that of a topic
    pub(crate) shard: u32,

    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// The name of the node
    pub(crate) node: String,

    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Import {
    /// The data directory
    pub(crate) dir: PathBuf,

    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,

    /// Name of the new cluster
    #[arg(long, value_name = "NAME", default_value = "pelton", value_parser = ClusterName::parse)]
    pub(crate) cluster_name: ClusterName,

    /// Directory for a temporary copy of the data; if unset, the one that holds DIR
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,

    /// Size of a log segment, which must exceed the largest message
    #[arg(long, value_name = "BYTES", default_value_t = SEGMENT_BYTES, value_parser = segment_bytes)]
    pub(crate) segment_bytes: u32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Backup {
    /// The directory of the backup
    pub(crate) dir: PathBuf,

    #[command(flatten)]
    cluster: ClusterFlags,

    /// Name of the cluster
    #[arg(long, value_name = "NAME", default_value = "pelton", value_parser = ClusterName::parse)]
    pub(crate) cluster_name: ClusterName,
}

impl Backup {
    pub(crate) fn options(&self) -> Result<Options, CliError> {
        let missing =
            || CliError::Usage("give the cluster with --cluster and --object-store".into());
        self.cluster
            .options(&self.cluster_name, &self.dir)?
            .ok_or_else(missing)
    }
}
