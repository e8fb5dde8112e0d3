//! Runs openraft's tasks in the loop of their volume's shard.

use std::pin::Pin;
use std::time::Duration;

use ballast_shard::Shard;
use futures_util::FutureExt;
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch};
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, Timeout};

type JoinHandle<T> = Pin<Box<dyn Future<Output = Result<T, JoinError>> + Send + Sync>>;

/// Tokio's runtime, except that a task is spawned on the current shard, if there is one.
#[derive(Debug)]
pub struct ShardRuntime(TokioRuntime);

impl AsyncRuntime for ShardRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let Some(shard) = Shard::current() else { return Box::pin(tokio::spawn(future.boxed())) };
        let (done, result) = oneshot::channel();
        shard.spawn(future.map(|output| _ = done.send(output)));
        // This must be ready as soon as the task has ended. The first call that finds a Raft core stopped takes
        // its handle, and all others wait for that call, which its caller may not poll again.
        Box::pin(unconstrained(async {
            if let Ok(output) = result.await {
                return Ok(output);
            }
            cancelled().await
        }))
    }

    fn sleep(duration: Duration) -> Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: TokioInstant, future: F) -> Timeout<F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(_: &JoinError) -> bool {
        // openraft cancels no task.
        true
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// The released API returns tokio's `JoinError`, which only a runtime can create.
fn cancelled<T: Send + 'static>() -> tokio::task::JoinHandle<T> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().build().expect("a runtime without I/O needs no resources");
    let task = runtime.spawn(std::future::pending());
    runtime.shutdown_background();
    task
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_handle_is_ready_as_soon_as_its_task_has_returned_or_panicked() {
        for panics in [false, true] {
            let (report, joined) = oneshot::channel();
            Shard::default().spawn(async move {
                let (running, ended) = oneshot::channel::<()>();
                let handle = ShardRuntime::spawn(async move {
                    let _running = running;
                    assert!(!panics);
                });
                _ = ended.await;
                _ = report.send(handle.now_or_never().map(|result| result.is_err()));
            });
            assert_eq!(joined.await, Ok(Some(panics)));
        }
    }
}
