//! Engine-wide setup before any shard starts: the directory lock, disk driver and routing table.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::mem;
use std::sync::Arc;

use pelton_broker::{Isolation, TOPIC_PREFIX, TopicRecord, join_amendments};
use pelton_ordered::OrderedMap;
use pelton_sys::{
    Clock, CpuReservation, DiskChoice, SpinInput, SpinVerdict, ThreadPolicy, cpus_allowed,
    format_cpu_list, log, logging, quota, raise_open_files, raise_open_files_on_demand,
    spin_verdict, system_time_us, thread_policy,
};

use crate::backend::high_water;
use crate::backend::layout::Records;
use crate::backend::simulated::World;
use crate::endpoint::slots::SlotAllocator;
use crate::error::OpenError;
use crate::event_loop::idle::Idle;
use crate::health::FailureKind;
use crate::lifecycle::options::EngineOptions;
use crate::lifecycle::runtime::{EngineInfo, Executor, ExitWatch, Runtime};
use crate::lifecycle::start::{Resources, ShardConfig};
use crate::mesh::connect;
use crate::observe::cycles::Cycles;
use crate::placement::routes::Routes;
use crate::port::memory::Budget;
use crate::port::{ShardHandle, Shared};
use crate::trace::StallWriter;
use crate::turn::Links;
use crate::volume::Table;

/// The validated configuration and shared resources of an engine that is being opened.
pub(crate) struct Plan {
    options: EngineOptions,
    budget: Budget,
    resources: Arc<Resources>,
    routes: Arc<Routes>,
    /// Metadata records, by shard.
    records: Vec<Records>,
    /// High-water marks of the logs, by shard.
    high_water: Vec<u64>,
    spin: SpinVerdict,
    helpers: ThreadPolicy,
    is_simulated: bool,
    shards: Vec<Arc<Shared>>,
    stall_writer: Option<StallWriter>,
    notes: Vec<String>,
    /// Failures that affect every shard.
    failures: Vec<(FailureKind, String)>,
}

impl Plan {
    /// With a `world`, the clock, metadata and randomness come from it.
    pub(crate) fn new(
        mut options: EngineOptions,
        world: Option<&World>,
    ) -> Result<Plan, OpenError> {
        options.validate()?;
        let budget = options.apply_memory_limit(world.is_some())?;
        if options.dir.is_some() {
            raise_open_files_on_demand(options.shards);
        } else if options.replica.is_some() {
            // Other crates open the connections of a cluster's member, and would not raise it.
            raise_open_files();
            // Each write to a pack becomes an object of its own, and delays no commit.
            options.log.collect_write_bytes = 1 << 31;
            // Its stream keeps every write, so writing a page again would save nothing.
            options.log.extends_blocks = false;
        }
        options.log.publish_time = options.format.publish_time;
        if options.log.log_id == 0 {
            options.log.log_id = world.map_or_else(random_id, World::log_id);
        }
        if let Some(world) = world {
            options.clock = world.clock();
        }
        let (mut notes, mut failures) = (Vec::new(), Vec::new());
        // Before the directory is touched, so that a bad CPU list does not change its shards.
        let cpus = match (options.cpus.as_deref(), options.pin) {
            (None, false) => CpuReservation::default(),
            (None, true) => CpuReservation::take(options.shards, None).unwrap_or_else(|why| {
                notes.push(format!("not pinned: {why}"));
                failures.push((FailureKind::PinFailed, format!("not pinned: {why}")));
                CpuReservation::default()
            }),
            (list, _) => CpuReservation::take(options.shards, list).map_err(OpenError::Cpus)?,
        };
        let spin = decide_spin(&options, cpus.cpus());
        notes.insert(0, format!("spinning: {spin}"));
        if !cpus.cpus().is_empty() {
            let list = format_cpu_list(cpus.cpus().iter().copied());
            notes.push(format!("pinned to CPUs: {list}"));
        }
        let helper_cpus = options.usable_helper_cpus()?;
        notes.extend(helper_cpus.map(|cpus| format!("helper threads on CPUs: {cpus}")));
        let policy = options.dir.as_ref().map(|_| thread_policy(options.disk));
        let helpers = policy.unwrap_or_default().with_cpus(helper_cpus);
        let start_writer =
            |traces| helpers.scope(|| StallWriter::start(traces, options.dir.as_deref()));
        let stall_writer = options
            .stall_traces
            .as_ref()
            .map(start_writer)
            .transpose()?;
        let (resources, all_records) = match (&options.dir, &options.replica) {
            (None, Some(replica)) => (Resources::default(), replica.volume.records(Table::Engine)),
            (None, None) => (
                Resources::default(),
                world.map_or_else(Vec::new, World::records),
            ),
            (Some(dir), _) => helpers.scope(|| Resources::open(dir, &options))?,
        };
        // After the lock is taken, and so after the previous engine has issued its last ledger id.
        // Stored ids outlive a manual clock, so only an engine that stores nothing follows one.
        let follows_manual_clock = options.clock.is_manual() && !options.is_durable();
        options.log.opened_us = Some(match follows_manual_clock {
            true => options.clock.wall_ms().saturating_mul(1_000),
            false => system_time_us(),
        });
        let high_water = high_water::load(&all_records, options.shards);
        let (routes, records) = partition_records(all_records, options.shards)?;
        if let Some(plan) = resources.disk_plan()
            && (options.disk, plan.backend()) == (DiskChoice::Auto, pelton_sys::Backend::Pread)
        {
            let message = format!("io_uring is unavailable, using the {}", plan.report());
            failures.push((FailureKind::IoUringFallback, message));
        }
        Ok(Plan {
            options,
            budget,
            resources: Arc::new(resources.with_cpus(cpus)),
            routes: Arc::new(routes),
            records,
            high_water,
            spin,
            helpers,
            is_simulated: world.is_some(),
            shards: Vec::new(),
            stall_writer,
            notes,
            failures,
        })
    }

    pub(crate) fn resources(&self) -> Arc<Resources> {
        Arc::clone(&self.resources)
    }

    /// Returns the policy for the threads of the shards, which pin themselves.
    pub(crate) fn shard_policy(&self) -> ThreadPolicy {
        self.helpers.with_cpus(None)
    }

    /// Creates the lanes and the mesh, and returns each shard's configuration. Call it only once.
    pub(crate) fn shard_configs(&mut self) -> Vec<ShardConfig> {
        let options = &self.options;
        let slots = (options.control_slots, options.data_slots);
        let mut lanes = Vec::new();
        for index in 0..options.shards {
            let (shared, receiver) = Shared::new(index as u32, options.shards, slots, self.budget);
            for (kind, message) in &self.failures {
                shared.monitor.report(*kind, format_args!("{message}"));
            }
            self.shards.push(shared);
            lanes.push(receiver);
        }
        let handles = Arc::from_iter(self.shards.iter().map(|shared| ShardHandle {
            shared: Arc::clone(shared),
            clock: options.clock.clone(),
        }));
        let producer_slots = SlotAllocator::default();
        let consumer_slots = SlotAllocator::default();
        let mesh = connect(&self.shards).into_iter().zip(lanes);
        let mesh = mesh.zip(Cycles::for_shards(self.shards.len()));
        let (isolation, unseen_failures) = (Isolation::default(), Arc::default());
        let mut configs = Vec::new();
        for (index, (((outbox, peers), lanes), cycles)) in mesh.enumerate() {
            let mut options = options.clone();
            options.log.reached = self.high_water[index];
            let links = Links {
                shared: Arc::clone(&self.shards[index]),
                routes: Arc::clone(&self.routes),
                lanes,
                outbox,
                peers,
                cycles,
                unseen_failures: Arc::clone(&unseen_failures),
                producer_slots: producer_slots.clone(),
                consumer_slots: consumer_slots.clone(),
            };
            configs.push(ShardConfig {
                isolation: isolation.clone(),
                links,
                options,
                records: mem::take(&mut self.records[index]),
                spin: self.spin,
                cpu: self.resources.cpus().get(index).copied(),
                notes: self.notes.clone(),
                alarm: self
                    .stall_writer
                    .as_ref()
                    .map(|it| it.alarm(index, &handles)),
            });
        }
        configs
    }

    pub(crate) fn into_runtime(self, exits: Vec<ExitWatch>, executor: Executor) -> Runtime {
        if let Some(cpus) = self.helpers.cpus() {
            logging::move_thread(cpus);
        }
        let info = EngineInfo {
            helpers: self.helpers,
            durable: self.is_simulated || self.options.is_durable(),
            dir: self.options.dir,
            disk: self.resources.disk_plan().map(|plan| plan.report().clone()),
            cpus: self.resources.cpus().to_vec(),
            notes: self.notes,
        };
        Runtime::new(
            self.shards,
            self.routes,
            self.options.clock,
            info,
            self.resources,
            exits,
            executor,
        )
    }
}

/// Decides whether idle shards may spin, and warns if they are told to where that does harm.
fn decide_spin(options: &EngineOptions, pinned: &[usize]) -> SpinVerdict {
    let allowed = cpus_allowed();
    // Isolated CPUs can be listed although they are not in the process's mask.
    let isolated = pinned.iter().filter(|&&cpu| !allowed.contains(cpu)).count();
    let cpus_allowed = allowed.len() + isolated;
    let quota_milli_cpus = quota().map(|quota| quota.milli_cpus);
    let (shards, milli_cpus) = (options.shards, cpus_allowed * 1000);
    let milli_cpus = quota_milli_cpus.map_or(milli_cpus, |quota| milli_cpus.min(quota as usize));
    if options.idle == Idle::Busy && shards * 1000 > milli_cpus {
        let cpus = milli_cpus as f64 / 1000.0;
        log!(
            WARN,
            "too_few_cpus",
            "busy shards need a CPU each, but this process has {cpus} for {shards}: expect stalls"
        );
    }
    spin_verdict(&SpinInput {
        shards,
        polling_consumers: 0,
        consumer_shares_cpu: false,
        cpus_allowed,
        quota_milli_cpus,
    })
}

/// Assigns topic records to their owning shards and copies all other records to every shard.
fn partition_records(
    all_records: Records,
    shards: usize,
) -> Result<(Routes, Vec<Records>), OpenError> {
    let (mut owners, mut partitions) = (OrderedMap::new(), Vec::new());
    let mut records = vec![Vec::new(); shards];
    for (key, value) in join_amendments(all_records) {
        if !key.starts_with(TOPIC_PREFIX) {
            records
                .iter_mut()
                .for_each(|shard| shard.push((key.clone(), value.clone())));
            continue;
        }
        let record = TopicRecord::decode(&key, &value)?;
        let Some(shard) = records.get_mut(record.shard as usize) else {
            let found = record.shard as usize + 1;
            return Err(OpenError::TooFewShards {
                found,
                asked: shards,
            });
        };
        partitions.extend(record.is_partition.then(|| record.name.clone()));
        owners.insert(record.name.into_boxed_str(), record.shard);
        shard.push((key, value));
    }
    let routes = Routes::new(shards as u32, owners);
    partitions.iter().for_each(|it| routes.mark_partition(it));
    Ok((routes, records))
}

/// Returns a random log id, from the standard library's hash seed, the time and the process id.
pub(crate) fn random_id() -> u128 {
    let half = |salt: u64| {
        let mut hasher = RandomState::new().build_hasher();
        hasher.write_u64(salt);
        hasher.write_u64(Clock::new().wall_ms());
        hasher.write_u32(std::process::id());
        hasher.finish()
    };
    (u128::from(half(1)) << 64) | u128::from(half(2)) | 1
}
