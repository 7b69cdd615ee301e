//! Creates a cluster, and checks that a node fits it.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time;

use super::role::Role;
use super::view::{DEAD_AFTER, FORMAT, NodeId, SETTINGS_KEY, Settings, View, to_json};
use crate::error::{Error, Result};
use crate::jetstream::bucket::Bucket;
use crate::jetstream::nats::retry_during_election;
use crate::objects::Objects;
use crate::options::{Options, SHARDS_DEFAULT};

/// The object that shows that a store is the one that the cluster was created with.
const MARKER: &str = "cluster";

/// Some stores allow one write a second to a key, and a new cluster's marker gets several.
const MARKER_DELAY: Duration = Duration::from_secs(1);
const MARKER_RETRIES: u32 = 3;

pub(crate) struct Joining<'a> {
    pub(crate) options: &'a Options,
    pub(crate) id: &'a NodeId,
    pub(crate) role: Role,
    pub(crate) leases: &'a Bucket,
    pub(crate) view: &'a watch::Receiver<View>,
}

impl Joining<'_> {
    /// Returns the number of logical shards, and the cluster's folder of `store`. A number that `check`
    /// refuses creates no cluster.
    pub(crate) async fn join(
        &self,
        store: &Objects,
        check: impl Fn(u32) -> Result<(), String>,
    ) -> Result<(u32, Objects)> {
        let settings = match self.settings() {
            Some(settings) => settings,
            None => {
                let shards = self.options.shards.unwrap_or(SHARDS_DEFAULT);
                check(shards).map_err(Error::Options)?;
                self.create(shards, store).await?
            }
        };
        self.check_settings(&settings)?;
        check(settings.shards).map_err(Error::Options)?;
        let objects = store.folder(&settings.id);
        // Keys that cannot list get 403 for a missing object, and a takeover would wait for ever.
        objects.folders().await?;
        let Some(marker) = objects.get(MARKER).await? else {
            let Options {
                object_store, name, ..
            } = self.options;
            return Err(Error::Options(format!(
                "{object_store} does not hold the objects of cluster {name:?}; use the store that it was created with"
            )));
        };
        self.check_authentication().await?;
        if self.role == Role::Node {
            // No object has this name, but keys that cannot delete are refused all the same.
            objects.delete(self.id).await?;
            if marker != self.started_marker() {
                self.mark_started(&objects).await?;
            }
        }
        Ok((settings.shards, objects))
    }

    async fn mark_started(&self, objects: &Objects) -> Result<()> {
        let (marker, mut retries) = (self.started_marker(), 0..MARKER_RETRIES);
        while let Err(error) = objects.put(MARKER, marker.clone().into()).await {
            retries.next().ok_or(error)?;
            time::sleep(MARKER_DELAY).await;
            if objects.get(MARKER).await?.is_some_and(|it| it == marker) {
                break;
            }
        }
        Ok(())
    }

    /// The marker holds only the name until a node has joined, so that a failed creation or import can
    /// be repeated.
    fn started_marker(&self) -> String {
        format!("{} started", self.options.name)
    }

    /// Refuses to replace a cluster that NATS has lost with an empty one.
    async fn check_is_new(&self, store: &Objects) -> Result<()> {
        for folder in store.folders().await? {
            let marker = store.folder(&folder).get(MARKER).await?;
            if marker.is_none_or(|it| it != self.started_marker()) {
                continue;
            }
            // Another node may have created it just now.
            retry_during_election(|| self.leases.refresh()).await?;
            if self.settings().is_none() {
                let Options {
                    object_store, name, ..
                } = self.options;
                return Err(Error::Options(format!(
                    "NATS has no record of cluster {name:?}, but {object_store} holds its data in folder {folder}; check the NATS account, or use another name or prefix to restore a backup or to start an empty cluster"
                )));
            }
        }
        Ok(())
    }

    fn settings(&self) -> Option<Settings> {
        self.view.borrow().settings().map(|(settings, _)| settings)
    }

    /// Returns the settings of another node if that was first.
    async fn create(&self, shards: u32, store: &Objects) -> Result<Settings> {
        self.check_is_new(store).await?;
        let new = Settings {
            format: FORMAT,
            id: self.id.clone(),
            shards,
            is_importing: self.role == Role::Import,
        };
        let objects = store.folder(&new.id);
        objects
            .put(MARKER, self.options.name.clone().into())
            .await?;
        // The record can be this node's even after a conflict, if an earlier attempt has arrived.
        retry_during_election(|| self.leases.update(SETTINGS_KEY, to_json(&new), 0)).await?;
        let stored = self
            .settings()
            .ok_or_else(|| Error::nats("read the cluster's settings", "they are not valid"))?;
        if stored.id != new.id && objects.delete(MARKER).await.is_err() {
            time::sleep(MARKER_DELAY).await;
            objects.delete(MARKER).await?;
        }
        Ok(stored)
    }

    fn check_settings(&self, settings: &Settings) -> Result<()> {
        let Settings { format, shards, .. } = *settings;
        let problem = if format > FORMAT {
            format!("has format {format} and this release reads up to {FORMAT}; upgrade this node")
        } else if self.role == Role::Import && *self.id != settings.id {
            "exists; import into a new one, under another name or after deleting its streams and objects"
                .to_owned()
        } else if self.role != Role::Import && settings.is_importing {
            "is being imported, or its import has failed; wait for it, or delete its streams and import again".to_owned()
        } else if let Some(asked) = self.options.shards.filter(|it| *it != shards) {
            format!("has {shards} logical shards, not {asked}; that number cannot change")
        } else {
            return Ok(());
        };
        Err(Error::Options(format!(
            "cluster {:?} {problem}",
            self.options.name
        )))
    }

    /// One node without authentication would open the whole cluster to anyone.
    async fn check_authentication(&self) -> Result<()> {
        let before = self.view.borrow().authenticating();
        if self.role != Role::Node || self.options.authenticates || before.is_empty() {
            return Ok(());
        }
        // Only a new heartbeat shows that such a node is alive.
        let mut view = self.view.clone();
        let has_new = async {
            view.wait_for(|it| !it.authenticating().is_subset(&before))
                .await
                .is_ok()
        };
        match time::timeout(DEAD_AFTER, has_new).await {
            Ok(true) => Err(Error::Options(format!(
                "the nodes of cluster {:?} authenticate clients and this one would not; give it their keys or passwords",
                self.options.name
            ))),
            _ => Ok(()),
        }
    }
}
