//! Waits for a set of tasks without panicking while the server stops.

use tokio::task::JoinSet;

/// Collects the results of all tasks.
pub trait Results<T> {
    /// As [`JoinSet::join_all`], which panics if the runtime's shutdown has canceled a task. This never returns then,
    /// because the runtime is about to drop the caller, too.
    fn results(self) -> impl Future<Output = Vec<T>> + Send;
}

impl<T: Send + 'static> Results<T> for JoinSet<T> {
    async fn results(mut self) -> Vec<T> {
        let mut results = Vec::with_capacity(self.len());
        while let Some(joined) = self.join_next().await {
            match joined {
                Ok(result) => results.push(result),
                Err(error) if error.is_cancelled() => return std::future::pending().await,
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            }
        }
        results
    }
}
