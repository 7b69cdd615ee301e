//! The temporary working directory of a run.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU32, Ordering},
};

const PREFIX: &str = "pelton-bench-";

/// A working directory could not be created.
#[derive(Debug, thiserror::Error)]
#[error("creating directory {} failed: {why}; set --dir to a writable directory", path.display())]
pub struct DirectoryError {
    path: PathBuf,
    why: io::Error,
}

/// A directory that is removed on drop.
///
/// Its name contains the process id, so that a later run can remove it if this process is killed.
#[derive(Debug)]
pub struct WorkDir {
    path: PathBuf,
}

impl WorkDir {
    /// Creates a directory in `parent` or the current directory. The system's temporary directory
    /// is avoided because it is often a tmpfs, where syncs are free.
    pub fn new(parent: Option<&Path>) -> Result<WorkDir, DirectoryError> {
        let parent = parent.unwrap_or(Path::new("."));
        let failed = |why| DirectoryError {
            path: parent.to_owned(),
            why,
        };
        let parent = fs::canonicalize(parent).map_err(failed)?;
        remove_leftovers(&parent);
        static SERIAL: AtomicU32 = AtomicU32::new(0);
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("{PREFIX}{}-{serial}", process::id()));
        match fs::create_dir(&path) {
            Ok(()) => Ok(WorkDir { path }),
            Err(why) => Err(DirectoryError { path, why }),
        }
    }

    /// Returns the absolute path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates a subdirectory and returns its path.
    pub fn sub(&self, name: &str) -> Result<PathBuf, DirectoryError> {
        let path = self.path.join(name);
        match fs::create_dir_all(&path) {
            Ok(()) => Ok(path),
            Err(why) => Err(DirectoryError { path, why }),
        }
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        // On failure, the next run removes it.
        let _ = fs::remove_dir_all(&self.path);
    }
}

fn remove_leftovers(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else {
        return;
    };
    for entry in entries.filter_map(io::Result::ok) {
        let name = entry.file_name();
        let pid = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.split_once('-'))
            .and_then(|(pid, _)| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleans_up_after_panics_and_killed_runs() {
        let parent = std::env::temp_dir().join(format!("pelton-workdir-test-{}", process::id()));
        fs::create_dir_all(parent.join(format!("{PREFIX}4294967295-0/shard-0"))).unwrap();
        fs::create_dir_all(parent.join(format!("{PREFIX}not-ours"))).unwrap();
        let path = std::panic::catch_unwind(|| {
            let dir = WorkDir::new(Some(&parent)).unwrap();
            fs::write(dir.sub("deep/er").unwrap().join("file"), b"x").unwrap();
            std::panic::panic_any(dir.path().to_owned());
        })
        .unwrap_err()
        .downcast::<PathBuf>()
        .unwrap();
        assert!(!path.exists());
        let left: Vec<_> = fs::read_dir(&parent)
            .unwrap()
            .map(|e| e.unwrap().file_name())
            .collect();
        assert_eq!(left, [format!("{PREFIX}not-ours").as_str()]);
        fs::remove_dir_all(&parent).unwrap();
    }

    #[test]
    fn a_parent_that_is_a_file_is_named_in_the_error() {
        let file = std::env::temp_dir().join(format!("pelton-workdir-file-{}", process::id()));
        fs::write(&file, b"").unwrap();
        let error = WorkDir::new(Some(&file)).unwrap_err().to_string();
        assert!(error.contains(file.to_str().unwrap()), "{error}");
        fs::remove_file(&file).unwrap();
    }
}
