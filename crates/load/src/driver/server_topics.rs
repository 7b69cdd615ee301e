//! Creates a run's topics on a server, and removes them.

use std::thread::Builder;

use crossbeam_channel::{Receiver, bounded};
use pelton::policy::DispatchRate;
use pelton::threading::Clock;
use pelton_client::{Admin, Client, ClientError, Method, topic_path};
use pelton_wire::{TopicName, partition_name};

use crate::driver::deadline::Deadline;
use crate::error::LoadError;
use crate::scenario::Server;
use crate::workload::faults::FaultKind;
use crate::workload::spec::Workload;
use crate::workload::wait::CLEAN_UP;

/// The topics of a run. Dropping this removes them, so their clients must be closed first.
#[derive(Debug)]
pub(super) struct ServerTopics {
    /// The admin API, or why it cannot be used.
    admin: Result<Admin, String>,
    /// The start of all names.
    prefix: String,
    /// The paths that delete the topics.
    created: Vec<String>,
    partitions: Vec<String>,
    /// The paths of the topics' dispatch rates.
    rates: Vec<String>,
    moves: Vec<Receiver<Result<String, ClientError>>>,
}

impl ServerTopics {
    /// Without the admin API, the server creates unpartitioned topics when they are first used.
    pub(super) fn create(
        server: &Server,
        client: &mut Client,
        workload: &Workload,
        prefix: &str,
    ) -> Result<ServerTopics, LoadError> {
        let address = server
            .admin
            .clone()
            .or_else(|| server.url.usual_admin(client.is_pelton()));
        let admin = address.map(|address| Admin::new(address, server.security.clone()));
        let namespace = &server.namespace;
        let now_ms = Clock::new().wall_ms();
        let mut topics = ServerTopics {
            admin: admin.ok_or_else(|| "the address of the admin API is unknown".into()),
            prefix: format!(
                "persistent://{namespace}/{prefix}-{now_ms}-{}",
                std::process::id()
            ),
            created: Vec::new(),
            partitions: Vec::new(),
            rates: Vec::new(),
            moves: Vec::new(),
        };
        let needs_admin = workload.partitions > 0
            || workload.has_fault(FaultKind::Move)
            || workload.dispatch_rate.is_some()
            || workload.retention_bytes > 0;
        for index in 0..workload.topics {
            let name = format!("{}-{index}", topics.prefix);
            let name = TopicName::parse(&name).map_err(LoadError::engine)?;
            match topics.create_one(name, workload.partitions as u32) {
                // The address was only assumed.
                Err(error) if server.admin.is_none() && index == 0 => {
                    topics.admin = Err(error.to_string())
                }
                result => result?,
            }
            match &topics.admin {
                Ok(admin) => {
                    if let Some(retention) = workload.retention() {
                        let body = serde_json::json!(retention).to_string();
                        admin.call(Method::POST, &(topic_path(&name) + "/retention"), &body)?;
                    }
                }
                Err(why) if needs_admin => {
                    return Err(LoadError::Options {
                        why: format!(
                            "partitions, moves, rate limits and a retention need the admin API, but {why}"
                        ),
                        remedy: "specify it with --admin URL",
                    });
                }
                // If the server partitions new topics by default, one partition stands for the topic.
                Err(_) => topics
                    .partitions
                    .push(client.partitions(name)?.swap_remove(0)),
            }
        }
        Ok(topics)
    }

    fn create_one(&mut self, name: TopicName<'_>, partitions: u32) -> Result<(), ClientError> {
        let Ok(admin) = &self.admin else {
            return Ok(());
        };
        let (path, body) = match partitions {
            0 => (topic_path(&name), String::new()),
            _ => (topic_path(&name) + "/partitions", partitions.to_string()),
        };
        admin.call(Method::PUT, &path, &body)?;
        self.created.push(path + "?force=true");
        self.rates
            .push(topic_path(&name) + "/subscriptionDispatchRate");
        match partitions {
            0 => self.partitions.push(name.to_string()),
            _ => self
                .partitions
                .extend((0..partitions).map(|index| partition_name(name, index))),
        }
        Ok(())
    }

    pub(super) fn partition(&self, index: usize) -> &str {
        &self.partitions[index]
    }

    pub(super) fn can_remove(&self) -> bool {
        self.admin.is_ok()
    }

    /// Unloads a partition from another thread, since the server may wait for its clients.
    pub(super) fn start_move(&mut self, index: usize) -> Result<(), LoadError> {
        let admin = self.admin.clone().map_err(LoadError::engine)?;
        let name = TopicName::parse(&self.partitions[index]).map_err(LoadError::engine)?;
        let path = topic_path(&name) + "/unload";
        let (done, result) = bounded(1);
        let thread =
            Builder::new().spawn(move || _ = done.send(admin.call(Method::PUT, &path, "")));
        thread.map_err(LoadError::engine)?;
        self.moves.push(result);
        Ok(())
    }

    pub(super) fn finish_moves(&mut self, deadline: Deadline) -> Result<(), LoadError> {
        for result in self.moves.drain(..) {
            result
                .recv_timeout(deadline.left())
                .map_err(|_| LoadError::Stalled)??;
        }
        Ok(())
    }

    /// Sets the rate of each subscription on each partition.
    pub(super) fn set_dispatch_rate(
        &self,
        rate: DispatchRate,
        mut deadline: Deadline,
    ) -> Result<(), LoadError> {
        let body = serde_json::json!(rate).to_string();
        for path in &self.rates {
            let admin = self.admin.clone().map_err(LoadError::engine)?;
            admin
                .with_timeout(Some(deadline.left()))
                .call(Method::POST, path, &body)?;
            deadline = Deadline::from_now();
        }
        Ok(())
    }

    /// Returns a warning if topics remain.
    pub(super) fn remove(&mut self, deadline: Deadline) -> Option<String> {
        let why = match &self.admin {
            Ok(admin) => {
                let admin = admin
                    .clone()
                    .with_timeout(Some(deadline.left().max(CLEAN_UP)));
                let mut failure = None;
                for path in self.created.drain(..) {
                    match admin.call(Method::DELETE, &path, "") {
                        // Each further request would only wait for its timeout.
                        Err(error) if error.status().is_none() => {
                            return Some(left(&self.prefix, error));
                        }
                        result => {
                            failure = result
                                .err()
                                .filter(|it| it.status() != Some(404))
                                .or(failure)
                        }
                    }
                }
                failure?.to_string()
            }
            Err(why) => format!("{why}; specify it with --admin URL"),
        };
        Some(left(&self.prefix, why))
    }
}

fn left(prefix: &str, why: impl std::fmt::Display) -> String {
    format!("the topics {prefix}-* were left on the server: {why}")
}

impl Drop for ServerTopics {
    fn drop(&mut self) {
        // The run has failed, and its error matters more than this one.
        let _ = self.remove(Deadline::from_now());
    }
}
