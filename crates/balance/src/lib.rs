//! Plans the moves that balance load between shards, and compares strategies in a simulator.
//!
//! A *shard* carries *units*, which move whole: topics on the cores of one process, or the same
//! thing on the machines of a cluster. Load is counted in *points*, one percent of one shard. Each
//! *round* every shard submits a [`Report`]; `plan` returns the moves of that round, each with
//! its reason, and an event for every hot unit that no move can help.
//!
//! ```
//! use pelton_balance::{Outcome, Policy, Report, ShardId, State, UnitId, UnitLoad, plan};
//!
//! // Two shards at 60 and 0 points, the first with three topics of 20.
//! let unit = |unit| UnitLoad { unit: UnitId(unit), load: 20.0 };
//! let report = |shard, as_of, score, units| Report {
//!     shard: ShardId(shard), as_of, score, throughput: None, units,
//! };
//! let (policy, mut state) = (Policy::default(), State::default());
//! for round in 1..=2 {
//!     let reports = [
//!         report(0, round, 60.0, vec![unit(7), unit(8), unit(9)]),
//!         report(1, round, 0.0, Vec::new()),
//!     ];
//!     for planned in plan(&reports, round, &policy, &mut state).moves {
//!         println!("unit {} to shard {}: {}", planned.unit, planned.to, planned.reason);
//!         state.finish(&planned, round, Outcome::Done); // as soon as it is over
//!         assert_eq!((round, planned.unit), (2, UnitId(7)));
//!     }
//! }
//! ```
//!
//! Planning is deterministic, does no I/O and leaves executing the moves to the caller.
#![forbid(unsafe_code)]

mod report;
mod sample;
mod window;

mod plan;
mod policy;
mod state;
mod view;

mod history;
mod lcg;
mod strategies;

pub mod simulate;

pub use plan::{HotUnit, Move, Plan, Reason};
pub use policy::{
    AvgParams, MultiHit3Params, MultiHitParams, OverloadParams, PairFillParams, Policy, Strategy,
    ThresholdParams, TransferParams, UniformParams,
};
pub use report::{Report, Round, ShardId, UnitId, UnitLoad};
pub use sample::{MachineSample, MachineUnit, NetworkUse, ShardSample, ShardUnit};
pub use state::{Outcome, State, plan};
pub use window::Window;
