//! Erases the types of spawned futures.

use futures_util::future::BoxFuture;

/// Boxes a future for `spawn`, which compiles four copies of tokio's task code for each type.
pub(crate) fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
    Box::pin(future)
}
