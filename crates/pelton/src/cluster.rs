//! An active/standby pair of engines, with their data in NATS JetStream and object storage.
//!
//! Each process joins the pair under the same name. One of them is active, and a receipt from its engine
//! means that a quorum of NATS servers has synced the message. When it leaves or dies, another opens an
//! engine with its topics, cursors and policies. `docs/serving/CLUSTER.md` has the setup and the guarantees.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use pelton::error::SendError;
//! use pelton::cluster::Pair;
//!
//! let servers = ["nats://a:4222", "nats://b:4222", "nats://c:4222"];
//! let pair = Pair::builder("orders", servers, "s3://bucket/pelton").join()?;
//! loop {
//!     let Some(engine) = pair.wait_until_active(Duration::from_secs(60)) else {
//!         continue;
//!     };
//!     let mut producer = engine.topic("orders").open()?.producer().open()?;
//!     loop {
//!         match producer.send(b"order") {
//!             Ok(_) => {}
//!             // The handles of this engine are of no more use.
//!             Err(SendError::NotOwner { .. } | SendError::Fenced { .. }) => break,
//!             Err(error) => return Err(error.into()),
//!         }
//!     }
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::path::PathBuf;
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use pelton_cluster::{Node, Options};
use pelton_shard::cluster::{Endpoints, Host, Status};
use pelton_shard::fork::Process;
use pelton_shard::text::make_absolute_unless_secret;
use pelton_shard::{DROP_DEADLINE, ReplyFrom, ShardLoad, Volume, host_name, make_absolute, reply};

use crate::error::{Error, ErrorKind, FORKED};
use crate::ownership::Loss;
use crate::{Builder, Engine};

fn problem_of(status: Status) -> Option<String> {
    let own = match (status.has_lease, status.stores.is_jetstream_full) {
        (_, true) => Some("JetStream is full, so writes wait; give it more space"),
        (false, _) => Some("this member cannot renew its lease in NATS, so its calls wait"),
        _ => None,
    };
    let causes = [
        own.map(str::to_owned),
        status.object_store_error,
        status.nats_error,
    ];
    (causes.into_iter().flatten()).reduce(|all, next| format!("{all}; {next}"))
}

fn backend(error: impl ToString) -> Error {
    Error::new(ErrorKind::Io, error.to_string())
}

/// Configures a member of a [`Pair`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it joins"]
pub struct PairBuilder {
    options: Options,
    engine: Builder,
}

impl PairBuilder {
    /// Configures the engine. It has one shard, and by default segments and a log of 8 MiB.
    pub fn engine(mut self, configure: impl FnOnce(Builder) -> Builder) -> PairBuilder {
        self.engine = configure(self.engine);
        self
    }

    /// Sets the directory for the copies of recent segments. The default is the temporary directory.
    pub fn cache_dir(mut self, dir: impl Into<PathBuf>) -> PairBuilder {
        self.options.cache = dir.into();
        self
    }

    /// Sets a NATS credentials file. A user and password, or a token, go in a server's URL instead.
    pub fn credentials(mut self, file: impl Into<PathBuf>) -> PairBuilder {
        self.options.credentials = Some(file.into());
        self
    }

    /// Sets the CA certificates of the NATS servers, in PEM, and requires TLS.
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> PairBuilder {
        self.options.tls_ca = Some(file.into());
        self
    }

    /// Sets a client certificate chain for NATS and its key, in PEM.
    pub fn tls_identity(
        mut self,
        chain: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> PairBuilder {
        self.options.tls_identity = Some((chain.into(), key.into()));
        self
    }

    /// Joins as a standby, and creates the pair if it does not exist. Blocks.
    ///
    /// # Errors
    /// Fails if the engine's options are invalid or do not fit the pair, or if NATS or the object store is
    /// unreachable or unsuitable.
    pub fn join(mut self) -> Result<Pair, Error> {
        self.make_paths_absolute();
        self.options.memory_limit = self.engine.effective_memory_limit()?;
        let engines = Arc::new(Engines {
            standby: Arc::new(self.engine.clone().open_standby()?),
            builder: self.engine,
            active: Default::default(),
            changed: Condvar::new(),
        });
        let mut node = Node::connect(self.options, |_| Ok(())).map_err(backend)?;
        node.join(Arc::clone(&engines) as _, Endpoints::default());
        Ok(Pair {
            node: Some(node),
            engines,
            process: Process::default(),
        })
    }

    /// They are used again at later connections and takeovers.
    fn make_paths_absolute(&mut self) {
        let options = &mut self.options;
        let identity = options.tls_identity.iter_mut();
        let identity = identity.flat_map(|(chain, key)| [chain, key]);
        let files = [&mut options.credentials, &mut options.tls_ca];
        let paths = identity.chain(files.into_iter().flatten());
        paths.for_each(make_absolute_unless_secret);
        make_absolute(&mut options.cache);
    }
}

/// One member of a pair. A pair can have several standbys. Dropping it calls [`Pair::leave`].
#[derive(Debug)]
pub struct Pair {
    node: Option<Node>,
    engines: Arc<Engines>,
    process: Process,
}

impl Pair {
    /// Starts to configure a member of the pair `name`, which prefixes its streams in NATS.
    ///
    /// `object_store` is `s3://BUCKET/PREFIX`. The `AWS_*` environment variables give its endpoint and
    /// credentials.
    pub fn builder(
        name: &str,
        servers: impl IntoIterator<Item: Into<String>>,
        object_store: &str,
    ) -> PairBuilder {
        let options = Options {
            servers: servers.into_iter().map(Into::into).collect(),
            object_store: object_store.to_owned(),
            name: name.to_owned(),
            node: host_name(),
            shards: Some(1),
            cache: std::env::temp_dir(),
            ..Options::default()
        };
        PairBuilder {
            options,
            engine: Builder::replicated(),
        }
    }

    /// Returns the active engine, or on a standby one without data, where sending and subscribing fail
    /// with `NotOwner`. An engine never becomes active later: call this again after a change of role.
    #[must_use]
    pub fn engine(&self) -> Arc<Engine> {
        let active = self.wait_until_active(Duration::ZERO);
        active.unwrap_or_else(|| Arc::clone(&self.engines.standby))
    }

    /// Returns the engine once this member is the active one, or `None` after `timeout`.
    #[must_use]
    pub fn wait_until_active(&self, timeout: Duration) -> Option<Arc<Engine>> {
        let Engines { changed, .. } = &*self.engines;
        let waited = changed.wait_timeout_while(self.engines.active(), timeout, |it| {
            !it.as_ref().is_some_and(|it| it.is_owner())
        });
        waited
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .clone()
            .filter(|it| it.is_owner())
    }

    /// Checks this member's requests to NATS and the object store, whether it is active or the standby. It
    /// waits for neither. [`Engine::health`] covers the active engine itself.
    ///
    /// # Errors
    /// Names the cause if the member has no lease, JetStream is full, or a request has been failing for ten seconds.
    pub fn health(&self) -> Result<(), Error> {
        let node = self.node.as_ref().filter(|_| self.process.is_current());
        let node = node.ok_or_else(|| Error::new(ErrorKind::Forked, FORKED))?;
        problem_of(node.cluster().status()).map_or(Ok(()), |it| Err(backend(it)))
    }

    /// Stores what the engine has accepted, and hands its topics to a standby. Blocks.
    ///
    /// # Errors
    /// NATS did not answer in time, so the last acks and sends may not be stored. A standby then takes over once the lease has ended.
    pub fn leave(mut self) -> Result<(), Error> {
        self.leave_once()
    }

    fn leave_once(&mut self) -> Result<(), Error> {
        let node = self.node.take();
        if !self.process.is_current() {
            // In a forked child, the node's threads do not exist and its lease belongs to the
            // parent, so it must not leave the pair from here.
            std::mem::forget(node);
            return Err(Error::new(ErrorKind::Forked, FORKED));
        }
        node.map_or(Ok(()), Node::leave).map_err(backend)
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        let _ = self.leave_once();
    }
}

#[derive(Debug)]
struct Engines {
    builder: Builder,
    standby: Arc<Engine>,
    #[expect(
        clippy::disallowed_types,
        reason = "it is locked for a change of role, and never for a message"
    )]
    active: std::sync::Mutex<Option<Arc<Engine>>>,
    changed: Condvar,
}

impl Engines {
    fn active(&self) -> MutexGuard<'_, Option<Arc<Engine>>> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Host for Engines {
    fn start(&self, _: u32, volume: Arc<dyn Volume>) -> Result<Endpoints, String> {
        let engine = self
            .builder
            .clone()
            .open_active(volume)
            .map_err(|it| it.to_string())?;
        *self.active() = Some(Arc::new(engine));
        self.changed.notify_all();
        Ok(Endpoints::default())
    }

    fn abort(&self, _: u32) {
        self.active()
            .as_ref()
            .inspect(|it| it.give_up(Loss::Fenced, Duration::ZERO));
    }

    fn stop(&self, _: u32) -> bool {
        let engine = self.active().take();
        engine.is_none_or(|engine| {
            engine.give_up(Loss::NotOwner, DROP_DEADLINE);
            engine.shutdown(DROP_DEADLINE).stored
        })
    }

    fn is_running(&self, _: u32) -> bool {
        self.active().as_ref().is_some_and(|it| it.is_owner())
    }

    fn load(&self, _: u32, _: bool) -> Option<ReplyFrom<ShardLoad>> {
        None
    }

    fn answer(&self, _: u32, _: Vec<u8>) -> ReplyFrom<Vec<u8>> {
        reply().1
    }

    fn on_records_changed(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_unhealthy_for_each_of_its_failing_requests() {
        let healthy = Status {
            name: "orders".into(),
            node: "a".into(),
            has_lease: true,
            object_store_error: None,
            nats_error: None,
            failing_requests: Vec::new(),
            shard_failures: 1,
            is_giving_way: false,
            stores: Default::default(),
            nodes: Vec::new(),
            shards: Vec::new(),
        };
        assert_eq!(problem_of(healthy.clone()), None);
        let failing = problem_of(Status {
            has_lease: false,
            object_store_error: Some("status 413".into()),
            ..healthy
        });
        assert!(failing.is_some_and(|it| it.contains("lease") && it.contains("413")));
    }
}
