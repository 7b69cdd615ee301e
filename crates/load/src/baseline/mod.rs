//! Measurements of the host that benchmark results are compared with.

pub(crate) mod commit;
pub(crate) mod crossbeam;
pub(crate) mod echo;
pub(crate) mod limits;
pub(crate) mod neighbours;
pub(crate) mod server_cpu;
