//! The tail of the latency in long rounds, beside the host's floor, Aeron and Chronicle Queue.
//!
//! `names` says which rows there are, `round` measures one, `rounds` shuffles them all, and `tables`
//! formats the results. `summary` is a short run that fits on one screen.
//! `benches/peers/README.md` describes the method.

mod blame;
mod disturb;
mod names;
mod round;
mod rounds;
mod spinning;
mod summary;
mod tables;

pub use names::{Row, select};
pub use round::{Figures, Jvm, Plan};
pub use rounds::run;
pub use summary::summary;
