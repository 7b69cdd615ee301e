//! Finds the CPUs that take a disk's interrupts.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::cpu::list::{format_cpu_list, parse_cpu_list};
use crate::disk::plan::read_trimmed;
use crate::host::Fact;

/// Describes the interrupt CPUs of each disk that holds `dir`.
pub(super) fn disk_interrupts(dir: &Path) -> Fact {
    let root = Path::new("/");
    let value = match block_device(root, dir) {
        Some(device) => describe(root, &device),
        None => "unknown: the file system is not on a local block device".to_owned(),
    };
    Fact::ok("disk interrupts", value)
}

/// Returns the sysfs directory of the device that holds `path`.
fn block_device(root: &Path, path: &Path) -> Option<PathBuf> {
    let by_number = |dev: u64| {
        let link = format!("sys/dev/block/{}:{}", libc::major(dev), libc::minor(dev));
        root.join(link).canonicalize().ok()
    };
    by_number(path.metadata().ok()?.dev()).or_else(|| {
        // btrfs gives its files an anonymous device number.
        let mounts = fs::read_to_string(root.join("proc/self/mounts")).ok()?;
        let source = mount_source(&mounts, &path.canonicalize().ok()?)?;
        by_number(Path::new(source).metadata().ok()?.rdev())
    })
}

/// Returns the device file of the innermost, latest mount that contains `path`.
fn mount_source<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let (source, point) = (fields.next()?, fields.next()?.replace("\\040", " "));
        path.starts_with(&point).then_some((source, point.len()))
    });
    let (source, _) = mounts.max_by_key(|&(_, depth)| depth)?;
    source.starts_with('/').then_some(source)
}

fn describe(root: &Path, device: &Path) -> String {
    let mut disks = OrderedMap::new();
    find_disks(root, device, &mut disks);
    let describe = |(name, disk): (String, PathBuf)| {
        let cpus = interrupts(root, &disk).into_iter();
        let cpus: OrderedSet<_> = cpus.flat_map(|irq| cpus_of(root, &irq)).collect();
        match cpus.len() {
            0 => format!("unknown: the kernel shows no interrupt for {name}"),
            1 => format!("CPU {} ({name})", format_cpu_list(cpus)),
            _ => format!("CPUs {} ({name})", format_cpu_list(cpus)),
        }
    };
    Vec::from_iter(disks.into_iter().map(describe)).join(", ")
}

/// Collects the disks below a partition, a device-mapper, RAID or loop device, or a multipath NVMe
/// namespace.
fn find_disks(root: &Path, device: &Path, disks: &mut OrderedMap<String, PathBuf>) {
    let mut below = children(&device.join("slaves"));
    if device.join("partition").exists() {
        below.extend(device.parent().map(Path::to_owned));
    }
    if let Some(file) = read_trimmed(&device.join("loop/backing_file")) {
        below.extend(block_device(root, Path::new(&file)));
    }
    if let Some(subsystem) = device
        .parent()
        .filter(|it| name(it).starts_with("nvme-subsys"))
    {
        let is_controller = |it: &PathBuf| it.join("cntlid").exists();
        below.extend(children(subsystem).into_iter().filter(is_controller));
    }
    if below.is_empty() {
        disks.insert(name(device), device.to_owned());
    }
    for device in below.iter().filter_map(|it| it.canonicalize().ok()) {
        find_disks(root, &device, disks);
    }
}

/// Returns the numbers of the interrupts that complete I/O on the disk's controller.
fn interrupts(root: &Path, disk: &Path) -> Vec<String> {
    let irqs = root.join("sys/kernel/irq");
    let handlers = |irq: &str| read_trimmed(&irqs.join(irq).join("actions")).unwrap_or_default();
    let numbers = |dir: &Path| Vec::from_iter(children(dir).iter().map(|it| name(it)));
    let of_device = |device: &Path| {
        let mut found = numbers(&device.join("msi_irqs"));
        if found.is_empty() {
            found.extend(read_trimmed(&device.join("irq")).filter(|irq| irq != "0"));
        }
        // A memory-mapped virtio device is linked to its interrupt only by name.
        let own = name(device);
        if found.is_empty() && own.starts_with("virtio") {
            found = numbers(&irqs);
            found.retain(|irq| handlers(irq).split(',').any(|handler| handler == own));
        }
        (!found.is_empty()).then_some(found)
    };
    let devices = disk.ancestors().take_while(|it| name(it) != "devices");
    let mut found = devices.filter_map(of_device).next().unwrap_or_default();
    found.retain(|irq| handlers(irq).split(',').any(completes_io));
    found
}

/// Returns `false` for the handlers of configuration changes and administrative queues.
fn completes_io(handler: &str) -> bool {
    let is_other = ["-config", "-control", "-event"].map(|suffix| handler.ends_with(suffix));
    let is_nvme_admin = handler.starts_with("nvme") && handler.ends_with("q0");
    !is_other.contains(&true) && !is_nvme_admin
}

fn cpus_of(root: &Path, irq: &str) -> Vec<usize> {
    let dir = root.join("proc/irq").join(irq);
    // The second is only what is permitted, but not every interrupt controller reports the first.
    ["effective_affinity_list", "smp_affinity_list"]
        .iter()
        .find_map(|file| parse_cpu_list(&read_trimmed(&dir.join(file))?).ok())
        .unwrap_or_default()
}

fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

fn name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const VDA: &str = "pci0/00:02.0/virtio1/block/vda";
    const NVME: &str = "pci0/00:1d.0/3d:00.0/nvme/nvme0";

    /// Builds the sysfs and procfs of a host with several kinds of disk.
    fn host() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let path = |path: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        let device = |name: &str| path(&format!("sys/devices/{name}"));
        for (msi_of, irq, handlers, cpus) in [
            (Some("pci0/00:02.0"), 35, "virtio1-config", "0"),
            (Some("pci0/00:02.0"), 36, "virtio1-req.0", "1"),
            (Some("pci0/00:1d.0"), 39, "PCIe PME", "0"),
            (Some("pci0/00:1d.0/3d:00.0"), 40, "nvme0q0", "0"),
            (Some("pci0/00:1d.0/3d:00.0"), 41, "nvme0q1", "2"),
            (Some("pci0/00:1d.0/3d:00.0"), 42, "nvme0q2", "3"),
            (None, 5, "virtio2", "4"),
            (None, 6, "virtio22", "0"),
            (None, 14, "ata_piix", ""),
        ] {
            if let Some(owner) = msi_of {
                fs::write(device(&format!("{owner}/msi_irqs/{irq}")), "msix\n").unwrap();
            }
            fs::write(path(&format!("sys/kernel/irq/{irq}/actions")), handlers).unwrap();
            for (file, cpus) in [("effective", cpus), ("smp", "0-7")] {
                fs::write(path(&format!("proc/irq/{irq}/{file}_affinity_list")), cpus).unwrap();
            }
        }
        for (file, text) in [
            (format!("{VDA}/vda1/partition"), "1"),
            (format!("{NVME}/cntlid"), "1"),
            (format!("{NVME}/nvme0n1/nvme0n1p2/partition"), "2"),
            ("virtual/nvme-subsystem/nvme-subsys0/nvme0n2/dev".into(), ""),
            ("platform/a0.virtio_mmio/virtio2/block/vdb/dev".into(), ""),
            ("pci0/00:01.1/irq".into(), "14"),
            ("pci0/00:01.1/ata1/host0/block/sda/dev".into(), ""),
            ("virtual/block/zram0/dev".into(), ""),
        ] {
            fs::write(device(&file), text).unwrap();
        }
        for (link, target) in [
            ("virtual/block/dm-1/slaves/md0", "virtual/block/md0"),
            ("virtual/block/md0/slaves/vda1", &format!("{VDA}/vda1")),
            (
                "virtual/block/md0/slaves/nvme0n1",
                &format!("{NVME}/nvme0n1"),
            ),
            ("virtual/nvme-subsystem/nvme-subsys0/nvme0", NVME),
        ] {
            symlink(device(target), device(link)).unwrap();
        }
        root
    }

    #[test]
    fn devices_are_followed_to_their_interrupts() {
        let root = host();
        for (device, expected) in [
            (VDA, "CPU 1 (vda)"),
            (&format!("{VDA}/vda1"), "CPU 1 (vda)"),
            (&format!("{NVME}/nvme0n1/nvme0n1p2"), "CPUs 2-3 (nvme0n1)"),
            (
                "virtual/nvme-subsystem/nvme-subsys0/nvme0n2",
                "CPUs 2-3 (nvme0)",
            ),
            ("virtual/block/dm-1", "CPUs 2-3 (nvme0n1), CPU 1 (vda)"),
            ("platform/a0.virtio_mmio/virtio2/block/vdb", "CPU 4 (vdb)"),
            ("pci0/00:01.1/ata1/host0/block/sda", "CPUs 0-7 (sda)"),
            (
                "virtual/block/zram0",
                "unknown: the kernel shows no interrupt for zram0",
            ),
        ] {
            let device = root.path().join("sys/devices").join(device);
            assert_eq!(describe(root.path(), &device), expected);
        }
    }

    #[test]
    fn the_innermost_mount_is_the_source() {
        let mounts = "/dev/a / btrfs\n/dev/b /my\\040data btrfs\ntmpfs /tmp tmpfs\n";
        let source = |path| mount_source(mounts, Path::new(path));
        assert_eq!(source("/my data/x"), Some("/dev/b"));
        assert_eq!(source("/tmpx"), Some("/dev/a"));
        assert_eq!(source("/tmp/x"), None);
    }

    #[test]
    fn a_virtual_file_system_has_unknown_interrupts() {
        let value = disk_interrupts(Path::new("/proc")).value;
        assert!(value.starts_with("unknown: "), "{value}");
    }
}
