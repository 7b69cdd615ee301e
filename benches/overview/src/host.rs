//! The description of the machine that was measured.

use std::fs;

/// Returns the line that names this machine below a table.
#[must_use]
pub fn host() -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let mut fields = cpus.lines().filter_map(|it| it.split_once(':'));
    // The kernel gives no model name on ARM.
    let model = fields.find(|it| it.0.trim() == "model name");
    let model = model.map_or(std::env::consts::ARCH, |it| it.1.trim());
    let kernel = read("/proc/sys/kernel/osrelease");
    let kernel = kernel.split(['-', '+', '\n']).next().unwrap_or_default();
    let count = pelton_sys::parallelism();
    format!("Host: {count} x {model:.48}, Linux {kernel}")
}
