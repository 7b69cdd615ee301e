//! Reserves CPUs, so that the engines of one process never pin two shards to the same one.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::cpu::affinity::CpuSet;
use crate::cpu::cgroup::quota;
use crate::cpu::list::{check_cpu_list, format_cpu_list};
use crate::cpu::process::{cpus_allowed, pin};
use crate::cpu::spawn::spawn_named;

/// The CPUs of all live reservations.
static RESERVED: Mutex<Vec<usize>> = Mutex::new(Vec::new());

/// CPUs that no other reservation in this process holds. Dropping it releases them.
#[derive(Debug, Default)]
pub struct CpuReservation(Vec<usize>);

impl CpuReservation {
    /// Reserves the first free CPU of `list` for each shard. Without a list, uses the allowed CPUs.
    ///
    /// # Errors
    /// A description of why the list is unusable or has too few free CPUs. Nothing is reserved.
    pub fn take(shards: usize, list: Option<&[usize]>) -> Result<CpuReservation, String> {
        if let Some(list) = list {
            usable_cpus(list)?;
        }
        let mut reserved = reserved();
        let (mut free, taken) = partition(list, &reserved);
        if free.len() < shards {
            let plural = |count| if count == 1 { "" } else { "s" };
            let cpus = free.len() + taken.len();
            let mut text = format!("{shards} shard{} on ", plural(shards));
            text += &match list {
                Some(list) => {
                    let list = format_cpu_list(list.iter().copied());
                    format!("the CPU list {list}, which has {cpus} CPU{}", plural(cpus))
                }
                None => format!("{cpus} allowed CPUs"),
            };
            if !taken.is_empty() {
                let (s, taken) = (plural(taken.len()), format_cpu_list(taken));
                text += &format!(", and another engine in this process holds CPU{s} {taken}");
            }
            return Err(text);
        }
        free.truncate(shards);
        reserved.extend(&free);
        Ok(CpuReservation(free))
    }

    /// Returns the CPU of each shard.
    #[must_use]
    pub fn cpus(&self) -> &[usize] {
        &self.0
    }
}

impl Drop for CpuReservation {
    fn drop(&mut self) {
        reserved().retain(|cpu| !self.0.contains(cpu));
    }
}

/// Returns how many unreserved CPUs of `list`, or of the allowed ones, the CPU quota can keep busy.
#[must_use]
pub fn cpus_free(list: Option<&[usize]>) -> usize {
    let milli_cpus = quota().map(|quota| quota.milli_cpus);
    count_free(list, &reserved(), milli_cpus)
}

fn count_free(list: Option<&[usize]>, reserved: &[usize], milli_cpus: Option<u32>) -> usize {
    let free = partition(list, reserved).0.len();
    // Rounded down, because exceeding a quota stalls every thread of the process.
    let paid_for = milli_cpus.map_or(usize::MAX, |milli| milli as usize / 1000);
    free.min(paid_for.saturating_sub(reserved.len()))
}

fn reserved() -> MutexGuard<'static, Vec<usize>> {
    RESERVED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Splits the candidates into free and reserved CPUs.
fn partition(list: Option<&[usize]>, reserved: &[usize]) -> (Vec<usize>, Vec<usize>) {
    let all = list.map_or_else(|| cpus_allowed().iter().collect(), <[usize]>::to_vec);
    all.into_iter().partition(|cpu| !reserved.contains(cpu))
}

/// Returns the CPUs of `list` as a set, without reserving them.
///
/// # Errors
/// A description of why the list is empty, or has a CPU that is repeated or unavailable.
pub fn usable_cpus(list: &[usize]) -> Result<CpuSet, String> {
    check_cpu_list(list)?;
    check_available(list)?;
    let mut cpus = CpuSet::empty();
    for &cpu in list {
        cpus.add(cpu).map_err(|error| error.to_string())?;
    }
    Ok(cpus)
}

/// Asks the kernel, on a thread of its own, whether each CPU can be used. The affinity mask cannot
/// tell: it lacks isolated CPUs.
fn check_available(list: &[usize]) -> Result<(), String> {
    let (list, allowed) = (list.to_vec(), cpus_allowed());
    let probe = move || {
        list.into_iter()
            .find_map(|cpu| Some((cpu, pin(cpu).err()?)))
    };
    let thread = spawn_named("pelton-cpus", probe)
        .map_err(|error| format!("starting a thread to check the CPU list failed: {error}"))?;
    match thread.join().unwrap_or_default() {
        None => Ok(()),
        Some((cpu, error)) if error.raw_os_error() == Some(libc::EINVAL) => Err(format!(
            "CPU {cpu} does not exist, is offline or is outside the cpuset; this process runs on {allowed}"
        )),
        Some((cpu, error)) => Err(format!("pinning to CPU {cpu} failed: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::count_free;

    #[test]
    fn free_cpus_are_limited_by_reservations_and_the_quota() {
        let list = Some(&[0, 2, 3, 4][..]);
        for (reserved, milli_cpus, expected) in [
            (&[][..], None, 4),
            (&[1, 2], None, 3),
            (&[], Some(8_000), 4),
            (&[], Some(2_900), 2),
            (&[1], Some(3_000), 2),
            (&[0], Some(500), 0),
        ] {
            let free = count_free(list, reserved, milli_cpus);
            assert_eq!(free, expected, "{reserved:?} {milli_cpus:?}");
        }
    }
}
