//! The control socket.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pelton_control::{Listener, SOCKET_FILE, Target};
use pelton_shard::{AnchoredPath, make_absolute};

use super::Engine;
use crate::OpenError;

/// Where an engine has its [control socket](crate::Builder::control). A `bool` or a path converts into it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ControlSocket {
    /// Nowhere.
    #[default]
    Off,
    /// In the data directory.
    InDirectory,
    /// At this path, outside the data directory.
    At(PathBuf),
}

impl From<bool> for ControlSocket {
    fn from(is_on: bool) -> ControlSocket {
        match is_on {
            true => ControlSocket::InDirectory,
            false => ControlSocket::Off,
        }
    }
}

impl<P: AsRef<Path> + ?Sized> From<&P> for ControlSocket {
    fn from(path: &P) -> ControlSocket {
        ControlSocket::At(path.as_ref().to_owned())
    }
}

impl From<PathBuf> for ControlSocket {
    fn from(path: PathBuf) -> ControlSocket {
        ControlSocket::At(path)
    }
}

impl From<String> for ControlSocket {
    fn from(path: String) -> ControlSocket {
        ControlSocket::At(path.into())
    }
}

/// The socket of an engine that is being opened.
pub(super) enum Reserved {
    Off,
    /// It is created once the directory is locked.
    InDirectory,
    At(PathBuf, Box<Listener>),
}

/// An engine must open on a full disk, so that its consumers can free space. It then has no socket.
fn unless_disk_full(
    bound: io::Result<Listener>,
    path: &Path,
) -> Result<Option<Listener>, OpenError> {
    match bound {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded
            ) =>
        {
            let error = failed(path)(error);
            pelton_shard::log!(ERROR, "control_failed", "{error}");
            Ok(None)
        }
        bound => bound.map(Some).map_err(failed(path)),
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    |source| OpenError::Control {
        path: path.to_owned(),
        source,
    }
}

impl ControlSocket {
    /// Checks the option for an engine with the data directory `dir`. A socket elsewhere is created now, so
    /// that a bad path fails before the directory is touched.
    pub(super) fn reserve(&self, dir: Option<&Path>) -> Result<Reserved, OpenError> {
        match self {
            ControlSocket::Off => Ok(Reserved::Off),
            ControlSocket::InDirectory if dir.is_some() => Ok(Reserved::InDirectory),
            ControlSocket::InDirectory => Err(OpenError::Options(
                "control is true, but the engine has no data directory; give it the path of a socket".to_owned(),
            )),
            // The engine would refuse its own directory because of that file.
            ControlSocket::At(path) if dir.is_some_and(|dir| is_inside(path, dir)) => Err(OpenError::Options(format!(
                "control is {path:?}, which is inside the data directory; set it to true for a socket there"
            ))),
            ControlSocket::At(path) => {
                let listener = AnchoredPath::of_file(path).and_then(|it| Listener::bind(&it));
                let listener = unless_disk_full(listener, path)?;
                Ok(listener.map_or(Reserved::Off, |it| Reserved::At(path.clone(), Box::new(it))))
            }
        }
    }
}

/// `path` is absolute. Neither has to exist.
fn is_inside(path: &Path, dir: &Path) -> bool {
    if let (Some(Ok(parent)), Ok(dir)) = (path.parent().map(Path::canonicalize), dir.canonicalize())
    {
        return parent.starts_with(dir);
    }
    let mut dir = dir.to_owned();
    make_absolute(&mut dir);
    path.starts_with(dir)
}

impl Engine {
    /// Serves the socket of a new engine until its shutdown.
    pub(super) fn serve_control(&mut self, reserved: Reserved) -> Result<(), OpenError> {
        let (path, listener) = match reserved {
            Reserved::Off => return Ok(()),
            Reserved::InDirectory => {
                let dir = self.runtime.data_dir().expect("`reserve` has checked it");
                let path = dir.join(SOCKET_FILE);
                (path.shown(), Listener::bind(&path))
            }
            Reserved::At(path, listener) => (path, Ok(*listener)),
        };
        let Some(listener) = unless_disk_full(listener, &path)? else {
            return Ok(());
        };
        let serve = || listener.serve(self.control_target());
        let listening = self.runtime.helpers().scope(serve);
        let runtime = Arc::get_mut(&mut self.runtime).expect("the engine is new");
        runtime.attach(listening.map_err(failed(&path))?);
        Ok(())
    }

    /// Returns the engine as its socket sees it. A simulation, which has no threads, can ask it directly.
    #[doc(hidden)]
    #[must_use]
    pub fn control_target(&self) -> Target {
        let link = self.context.link.clone();
        Target::new(&self.runtime, move || link.database())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_disk_lets_an_engine_open_without_its_socket() {
        let bind = |kind: ErrorKind| unless_disk_full(Err(kind.into()), Path::new("socket"));
        assert!(matches!(bind(ErrorKind::StorageFull), Ok(None)));
        assert!(matches!(bind(ErrorKind::QuotaExceeded), Ok(None)));
        assert!(matches!(
            bind(ErrorKind::PermissionDenied),
            Err(OpenError::Control { .. })
        ));
    }
}
