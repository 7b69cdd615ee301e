//! Recognizes an error by its kind and its text. Test binaries include this file with `#[path]`.

use pelton::Error;
use pelton::error::ErrorKind;

pub(crate) trait Failed {
    /// Returns whether this is an error of that kind, with `part` in its text.
    fn failed_with(&self, kind: ErrorKind, part: &str) -> bool;
}

impl Failed for Error {
    fn failed_with(&self, kind: ErrorKind, part: &str) -> bool {
        self.kind() == kind && self.to_string().contains(part)
    }
}

impl<T> Failed for Result<T, Error> {
    fn failed_with(&self, kind: ErrorKind, part: &str) -> bool {
        self.as_ref().is_err_and(|it| it.failed_with(kind, part))
    }
}
