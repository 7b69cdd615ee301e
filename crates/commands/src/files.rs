//! Output files of commands.

use std::{
    fs::{self, OpenOptions},
    io,
    path::Path,
};

use crate::outcome::CliError;

/// Checks that `path` is writable and is not `input`, without changing it, so that a typo is reported
/// before a long run.
pub(crate) fn check_output(path: &Path, input: Option<&Path>) -> Result<(), CliError> {
    let refuse = |reason: &str| {
        Err(CliError::Usage(format!(
            "cannot write {}: {reason}; specify a writable file in a directory that exists",
            path.display()
        )))
    };
    let same = |input: &Path| fs::canonicalize(input).ok() == fs::canonicalize(path).ok();
    if path.exists() && input.is_some_and(same) {
        return refuse("it is the input file");
    }
    match OpenOptions::new().append(true).open(path) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let created = OpenOptions::new().write(true).create_new(true).open(path);
            match created.and_then(|_| fs::remove_file(path)) {
                Ok(()) => Ok(()),
                Err(error) => refuse(&error.to_string()),
            }
        }
        Err(error) => refuse(&error.to_string()),
    }
}

/// Writes the whole file.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), CliError> {
    fs::write(path, text)
        .map_err(|error| CliError::Failed(write_failed(path, &error) + "; specify a writable file"))
}

pub(crate) fn write_failed(path: &Path, error: &io::Error) -> String {
    format!("writing {} failed: {error}", path.display())
}

pub(crate) fn is_stdout(path: &Path) -> bool {
    path == Path::new("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwritable_outputs_are_refused_and_others_are_untouched() {
        let dir = std::env::temp_dir().join(format!("pelton-output-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let new = dir.join("new.json");
        let old = dir.join("old.json");
        fs::write(&old, "old").unwrap();
        check_output(&new, None).unwrap();
        assert!(!new.exists(), "the check leaves no file behind");
        check_output(&old, Some(&new)).unwrap();
        assert_eq!(fs::read_to_string(&old).unwrap(), "old");
        for (path, input) in [
            (dir.join("missing/new.json"), None),
            (dir.clone(), None),
            (old.clone(), Some(old.as_path())),
        ] {
            let Err(CliError::Usage(line)) = check_output(&path, input) else {
                panic!("{} is refused", path.display());
            };
            assert!(line.contains(path.to_str().unwrap()), "{line}");
        }
        fs::remove_dir_all(&dir).unwrap();
    }
}
