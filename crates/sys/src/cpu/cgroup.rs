//! Reads the CPU quota and the memory limit from cgroup v1 or v2.

use std::fs;
use std::path::{Path, PathBuf};

/// The tightest CPU quota among a process's control group and its ancestors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Thousandths of a CPU: 500 is half a CPU.
    pub milli_cpus: u32,
    /// The file that sets the quota.
    pub set_by: PathBuf,
}

/// Returns the quota of this process, or `None` if it is unlimited or unreadable.
#[must_use]
pub fn quota() -> Option<Quota> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    quota_of(&groups, &mounts)
}

/// Returns the tightest memory limit among this process's control group and its ancestors, in
/// bytes, or `None` if it is unlimited or unreadable.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    memory_limit_of(&groups, &mounts)
}

fn quota_of(groups: &str, mounts: &str) -> Option<Quota> {
    let dirs = directories(groups, mounts, "cpu").into_iter();
    dirs.filter_map(|(dir, version_2)| read_quota(&dir, version_2))
        .min_by_key(|quota| quota.milli_cpus)
}

fn memory_limit_of(groups: &str, mounts: &str) -> Option<u64> {
    let dirs = directories(groups, mounts, "memory").into_iter();
    let limits = dirs.flat_map(|(dir, version_2)| {
        let read = |name| fs::read_to_string(dir.join(name)).unwrap_or_default();
        match version_2 {
            // Above `memory.high` the kernel throttles the process.
            true => [read("memory.max"), read("memory.high")],
            false => [
                read("memory.limit_in_bytes"),
                inherited_limit(&read("memory.stat")),
            ],
        }
    });
    // Without a limit, v2 has "max", and v1 a number just below 2^63.
    limits
        .filter_map(|text| text.trim().parse().ok())
        .filter(|&bytes: &u64| bytes < 1 << 62)
        .min()
}

/// A container does not see the groups above its own. Version 1 tells it their tightest limit in
/// `memory.stat`, and version 2 does not tell it at all.
fn inherited_limit(stat: &str) -> String {
    let mut lines = stat.lines();
    let limit = lines.find_map(|it| it.strip_prefix("hierarchical_memory_limit "));
    limit.unwrap_or_default().to_owned()
}

/// Returns the directories of the process's groups for `controller` and of their ancestors,
/// innermost first, and whether each is of version 2.
///
/// `groups` is the text of `/proc/self/cgroup`, `mounts` that of `/proc/self/mountinfo`.
fn directories(groups: &str, mounts: &str, controller: &str) -> Vec<(PathBuf, bool)> {
    let mut found = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(group)) =
            (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let version_2 = controllers.is_empty();
        if !version_2 && !controllers.split(',').any(|name| name == controller) {
            continue;
        }
        let Some((mount, root)) = mount_of(mounts, version_2, controller) else {
            continue;
        };
        // A container may see only a part of the tree: what is above its root is not mounted.
        let below = group
            .strip_prefix(root.trim_end_matches('/'))
            .unwrap_or(group);
        let dir = mount.join(below.trim_start_matches('/'));
        let mounted = dir.ancestors().take_while(|it| it.starts_with(&mount));
        found.extend(mounted.map(|it| (it.to_owned(), version_2)));
    }
    found
}

/// Returns the hierarchy's mount point and the cgroup at the root of that mount.
fn mount_of(mounts: &str, version_2: bool, controller: &str) -> Option<(PathBuf, String)> {
    mounts.lines().find_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let mut right = right.split(' ');
        let kind = right.next()?;
        let options = right.nth(1)?;
        let fits = match version_2 {
            true => kind == "cgroup2",
            false => kind == "cgroup" && options.split(',').any(|name| name == controller),
        };
        let mut left = left.split(' ');
        let root = left.nth(3)?;
        let point = left.next()?;
        fits.then(|| (PathBuf::from(point), root.to_owned()))
    })
}

fn read_quota(dir: &Path, version_2: bool) -> Option<Quota> {
    let (set_by, quota_us, period_us) = if version_2 {
        let file = dir.join("cpu.max");
        let text = fs::read_to_string(&file).ok()?;
        let mut words = text.split_whitespace();
        let quota = words.next()?.parse::<u64>().ok()?; // "max" means unlimited
        (file, quota, words.next()?.parse::<u64>().ok()?)
    } else {
        let file = dir.join("cpu.cfs_quota_us");
        let quota = fs::read_to_string(&file).ok()?.trim().parse::<u64>().ok()?; // -1: no limit
        let period = fs::read_to_string(dir.join("cpu.cfs_period_us")).ok()?;
        (file, quota, period.trim().parse::<u64>().ok()?)
    };
    let milli_cpus = quota_us.checked_mul(1000)?.checked_div(period_us)?;
    Some(Quota {
        milli_cpus: u32::try_from(milli_cpus).unwrap_or(u32::MAX),
        set_by,
    })
}

#[cfg(test)]
mod tests {
    use super::{memory_limit_of, quota_of};
    use std::fs;

    #[test]
    fn v2_uses_tightest_ancestor() {
        let dir = tempfile::tempdir().expect("a directory");
        let leaf = dir.path().join("a/b");
        fs::create_dir_all(&leaf).expect("folders");
        fs::write(leaf.join("cpu.max"), "max 100000\n").expect("a file");
        fs::write(dir.path().join("a/cpu.max"), "50000 100000\n").expect("a file");
        fs::write(dir.path().join("cpu.max"), "200000 100000\n").expect("a file");
        let mounts = format!(
            "31 23 0:27 / {} rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n",
            dir.path().display()
        );
        let found = quota_of("0::/a/b\n", &mounts).expect("a quota");
        assert_eq!(found.milli_cpus, 500);
        assert_eq!(found.set_by, dir.path().join("a/cpu.max"));
        assert_eq!(quota_of("0::/a/b\n", ""), None);
    }

    #[test]
    fn the_memory_limit_is_the_tightest_of_either_version() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |file, text| fs::write(dir.path().join(file), text).expect("a file");
        fs::create_dir_all(dir.path().join("a/b")).expect("folders");
        let root = dir.path().display();
        let v2 = format!("31 23 0:27 / {root} rw - cgroup2 cgroup2 rw\n");
        let v1 = format!("33 32 0:30 /docker {root} rw - cgroup cgroup rw,memory\n");
        let limits = || {
            let groups = "4:cpu:/docker\n5:memory:/docker/a/b\n";
            [
                memory_limit_of("0::/a/b\n", &v2),
                memory_limit_of(groups, &v1),
            ]
        };
        write("a/b/memory.max", "max\n");
        write("a/b/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limits(), [None, None]);
        write("a/memory.max", "2000\n");
        write("a/memory.limit_in_bytes", "3000\n");
        write("memory.limit_in_bytes", "4000\n");
        assert_eq!(limits(), [Some(2_000), Some(3_000)]);
        write("a/b/memory.high", "1000\n");
        assert_eq!(limits()[0], Some(1_000));
        let inherited = "cache 0\nhierarchical_memory_limit 500\nhierarchical_memsw_limit 400\n";
        write("memory.stat", inherited);
        assert_eq!(limits(), [Some(1_000), Some(500)]);
    }

    #[test]
    fn v1_path_is_relative_to_mount_root() {
        let dir = tempfile::tempdir().expect("a directory");
        let leaf = dir.path().join("job");
        fs::create_dir_all(&leaf).expect("folders");
        fs::write(leaf.join("cpu.cfs_quota_us"), "150000\n").expect("a file");
        fs::write(leaf.join("cpu.cfs_period_us"), "100000\n").expect("a file");
        fs::write(dir.path().join("cpu.cfs_quota_us"), "-1\n").expect("a file");
        fs::write(dir.path().join("cpu.cfs_period_us"), "100000\n").expect("a file");
        let mounts = format!(
            "33 32 0:30 /docker/x {} rw - cgroup cgroup rw,cpu,cpuacct\n",
            dir.path().display()
        );
        let groups = "5:memory:/docker/x\n4:cpu,cpuacct:/docker/x/job\n";
        let found = quota_of(groups, &mounts).expect("a quota");
        assert_eq!(
            (found.milli_cpus, found.set_by),
            (1500, leaf.join("cpu.cfs_quota_us"))
        );
    }
}
