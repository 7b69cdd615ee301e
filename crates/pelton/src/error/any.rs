//! The error to which all others convert.

use std::fmt;
use std::sync::Arc;

use super::ErrorKind;

/// The result of a call that fails with an [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of a request to the engine. Every other error of this crate converts to it with `?`.
///
/// Its text is one line that names the operation, the cause and a remedy.
///
/// # Examples
/// ```
/// use pelton::error::ErrorKind;
///
/// fn delete_if_present(engine: &pelton::Engine, topic: &str) -> pelton::Result<()> {
///     match engine.delete_topic(topic) {
///         Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
///         result => result,
///     }
/// }
/// # delete_if_present(&pelton::Engine::in_memory().open()?, "orders")?;
/// # Ok::<(), pelton::Error>(())
/// ```
#[derive(Clone)]
pub struct Error(Box<Parts>);

#[derive(Clone)]
struct Parts {
    kind: ErrorKind,
    text: String,
    /// The error that this one was made from. The text includes its own.
    original: Option<Arc<dyn std::error::Error + Send + Sync>>,
    consumer_index: Option<usize>,
}

impl Error {
    /// Returns the category of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the error that this one was converted from, such as a [`RecvError`](super::RecvError),
    /// if it is an `E`.
    #[must_use]
    pub fn downcast_ref<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.0.original.as_deref()?.downcast_ref()
    }

    /// Returns the index of the consumer that has failed, if this error is from a
    /// [`Select`](crate::consumers::Select). The other consumers are unaffected.
    #[must_use]
    pub fn consumer_index(&self) -> Option<usize> {
        self.0.consumer_index
    }

    #[cold]
    pub(crate) fn new(kind: ErrorKind, text: impl Into<String>) -> Error {
        Error(Box::new(Parts {
            kind,
            text: text.into(),
            original: None,
            consumer_index: None,
        }))
    }

    /// Converts `original`, and keeps its text.
    #[cold]
    pub(crate) fn wrap(
        kind: ErrorKind,
        original: impl std::error::Error + Send + Sync + 'static,
    ) -> Error {
        Error::new(kind, original.to_string()).caused_by(original)
    }

    pub(crate) fn caused_by(
        mut self,
        original: impl std::error::Error + Send + Sync + 'static,
    ) -> Error {
        self.0.original = Some(Arc::new(original));
        self
    }

    #[cold]
    pub(crate) fn of_consumer(index: usize, error: impl Into<Error>) -> Error {
        let mut error = error.into();
        error.0.consumer_index = Some(index);
        error
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.text)
    }
}

// A `main` that fails prints this form, so the text is not escaped.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.0.kind, self.0.text)
    }
}

/// Compares the kind and the text.
impl PartialEq for Error {
    fn eq(&self, other: &Error) -> bool {
        self.0.kind == other.0.kind && self.0.text == other.0.text
    }
}

impl Eq for Error {}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.original.as_deref()?.source()
    }
}
