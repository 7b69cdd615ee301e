//! Replaces files of a directory so that a crash at any point leaves a state that can be finished.
//!
//! ```text
//! .repair/new/X     the new files are written; the engine ignores the folder
//! REPAIRING/new/X   renamed once they are synced; the engine refuses the directory
//! REPAIRING/X       each original moves here, and then its replacement takes its place
//! damaged-N/X       renamed once nothing is left in new/
//! ```

use std::io::{self, Write as _};
use std::path::PathBuf;

use pelton_sys::{Access, AnchoredPath};

use crate::backend::layout::{DAMAGED_PREFIX, REPAIRING_DIR};
use crate::error::OpenError;

const STAGING_DIR: &str = ".repair";
const NEW_DIR: &str = "new";
const REPORT_FILE: &str = "REPORT.txt";

/// The new files while they are written. Dropping it before the commit frees their space.
pub(super) struct Staging<'a> {
    dir: &'a AnchoredPath,
}

impl Staging<'_> {
    /// Starts with an empty folder, discarding that of an interrupted repair.
    pub(super) fn create(dir: &AnchoredPath) -> Result<Staging<'_>, OpenError> {
        let staging = Staging { dir };
        let emptied = match dir.join(STAGING_DIR).remove_all() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        let created = emptied.and_then(|()| staging.files().create_dir());
        created.map_err(failed("prepare new files in", dir))?;
        Ok(staging)
    }

    /// Returns the folder whose contents will replace those of the same name in the directory.
    pub(super) fn files(&self) -> AnchoredPath {
        self.dir.join(STAGING_DIR).join(NEW_DIR)
    }

    /// Saves the report with the files, which must be synced. From then on, only [`finish`] makes
    /// the directory usable.
    pub(super) fn commit(self, report: &str) -> Result<(), OpenError> {
        let commit = || {
            let folder = self.dir.join(STAGING_DIR);
            let mut file = folder.join(REPORT_FILE).open_file(Access::CreateNew)?;
            file.write_all(report.as_bytes())?;
            file.sync_all()?;
            self.files().sync_dir()?;
            folder.sync_dir()?;
            rename(&folder, &self.dir.join(REPAIRING_DIR))
        };
        commit().map_err(failed("commit the new files in", self.dir))
    }
}

impl Drop for Staging<'_> {
    fn drop(&mut self) {
        let _ = self.dir.join(STAGING_DIR).remove_all();
    }
}

/// Fails if `folder` is a link or a mount point, which a rename within `dir` cannot replace.
pub(super) fn check_replaceable(
    dir: &AnchoredPath,
    folder: &AnchoredPath,
) -> Result<(), OpenError> {
    let devices = [dir, folder].map(|it| it.status().map(|it| it.inode.device));
    if folder.is_symlink() || matches!(devices, [Ok(dir), Ok(own)] if dir != own) {
        return Err(failed("replace", folder)(io::Error::other(
            "it is a link or a mount point; put a plain folder with its files in its place, and \
             move them back after the repair",
        )));
    }
    Ok(())
}

/// Returns the report of a repair that was committed and not finished.
pub(super) fn unfinished(dir: &AnchoredPath) -> Result<Option<String>, OpenError> {
    let folder = dir.join(REPAIRING_DIR);
    let report = folder
        .exists()
        .then(|| io::read_to_string(folder.join(REPORT_FILE).open_file(Access::Read)?));
    report
        .transpose()
        .map_err(failed("read the report in", &folder))
}

/// Puts the committed files in place, and returns the folder with the originals.
pub(super) fn finish(dir: &AnchoredPath) -> Result<PathBuf, OpenError> {
    loop {
        if let Some(folder) = step(dir).map_err(failed("replace the damaged files of", dir))? {
            return Ok(folder);
        }
    }
}

/// Makes one durable change, which depends only on what is on disk. Returns the folder with the
/// originals after the last.
pub(super) fn step(dir: &AnchoredPath) -> io::Result<Option<PathBuf>> {
    let folder = dir.join(REPAIRING_DIR);
    let new = folder.join(NEW_DIR);
    if !new.try_exists()? {
        let mut names = (1_u64..).map(|number| dir.join(format!("{DAMAGED_PREFIX}{number}")));
        let name = names
            .find(|path| !path.exists())
            .expect("there are enough numbers");
        rename(&folder, &name)?;
        return Ok(Some(name.shown()));
    }
    match new.list()?.pop() {
        Some(name) if dir.join(&name).try_exists()? => {
            rename(&dir.join(&name), &folder.join(name))?
        }
        Some(name) => rename(&new.join(&name), &dir.join(name))?,
        None => new.remove_all().and_then(|()| folder.sync_dir())?,
    }
    Ok(None)
}

fn rename(from: &AnchoredPath, to: &AnchoredPath) -> io::Result<()> {
    from.rename(to)?;
    to.parent().sync_dir()?;
    from.parent().sync_dir()
}

fn failed(action: &'static str, path: &AnchoredPath) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.shown();
    move |error| OpenError::Repair {
        source: io::Error::new(
            error.kind(),
            format!("{action} {}: {error}", path.display()),
        ),
        path,
    }
}
