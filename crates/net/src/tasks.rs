//! Starts tasks, and waits for a set of tasks without panicking while the server stops.
//!
//! Tokio's code for a task is compiled four times for each type of future: for two schedulers, with and without a box. The
//! functions here box every future, so all tasks with the same output share that code. A task for each request or connection
//! uses tokio directly, which saves an allocation.

use crate::future::BoxFuture;
use config::exit::{self, Exit};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

/// Starts a task in the current runtime.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(&Handle::current(), task)
}

/// Starts a task in `runtime`.
pub fn spawn_on<T: Send + 'static>(runtime: &Handle, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task: BoxFuture<'static, T> = Box::pin(task);
    runtime.spawn(task)
}

/// Starts a task that must run until it is aborted or the runtime shuts down. If it returns, the process exits, because
/// the node would look healthy and no longer do this work.
pub fn spawn_needed<F: Future<Output = ()> + Send + 'static>(task: F) -> JoinHandle<()> {
    spawn(needed(task))
}

/// As [`spawn_needed`], for a caller that starts the task itself.
pub async fn needed<F: Future<Output = ()>>(task: F) {
    task.await;
    let name = std::any::type_name::<F>().trim_end_matches("::{{closure}}");
    exit::stop(Exit::Failed, &format!("the task {name} has ended unexpectedly"));
}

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

/// Starts something that may wait for the disk, on a thread where no other client waits for it.
pub fn spawn_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> JoinHandle<R> {
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> R + Send>)
}

/// Runs something that may wait for the disk, where no other client waits for it.
pub async fn run_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    match spawn_blocking(work).await {
        Ok(result) => result,
        // The runtime is shutting down, and is about to drop the caller, too.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn duty() {
        tokio::task::yield_now().await;
    }

    #[tokio::test]
    async fn a_needed_task_that_returns_ends_the_process() {
        const CHILD: &str = "TEST_TASK_RETURNS";
        if std::env::var_os(CHILD).is_some() {
            return spawn_needed(duty()).await.unwrap();
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let ended = child.args(["a_needed_task_that_returns", "--nocapture"]).env(CHILD, "1").output().unwrap();
        assert_eq!(ended.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&ended.stderr).contains("tests::duty has ended unexpectedly"));
    }
}
