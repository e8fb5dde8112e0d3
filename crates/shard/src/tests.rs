use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use tokio::sync::{mpsc, oneshot};

use super::*;

#[derive(Default)]
struct Queue {
    queued: Mutex<Vec<u32>>,
    batches: Mutex<Vec<Vec<u32>>>,
}

impl Queue {
    fn push(self: &Arc<Self>, item: u32) {
        self.queued.lock().unwrap().push(item);
        defer(self);
    }

    fn batches(&self) -> Vec<Vec<u32>> {
        self.batches.lock().unwrap().clone()
    }
}

impl Flush for Queue {
    fn flush(&self) {
        self.batches.lock().unwrap().push(std::mem::take(&mut self.queued.lock().unwrap()));
    }
}

async fn run_on<T: Send + 'static>(shard: &Shard, task: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let (done, result) = oneshot::channel();
    shard.spawn(async move { _ = done.send(task.await) });
    tokio::time::timeout(Duration::from_secs(120), result).await.unwrap().ok()
}

#[test]
fn only_the_outermost_batch_flushes() {
    let queue = Arc::new(Queue::default());
    queue.push(1);
    batch(|| {
        batch(|| queue.push(2));
        queue.push(3);
    });
    assert_eq!(queue.batches(), [vec![1], vec![2, 3]]);
}

#[tokio::test]
async fn the_tasks_of_a_turn_share_one_flush() {
    let (shard, queue) = (Shard::default(), Arc::new(Queue::default()));
    for item in 0..3 {
        let queue = queue.clone();
        shard.spawn(async move {
            queue.push(item);
            Shard::current().unwrap().spawn(async move { queue.push(10 + item) });
        });
    }
    run_on(&shard, async {}).await;
    assert_eq!(queue.batches(), [[0, 1, 2], [10, 11, 12]]);
}

#[tokio::test]
async fn busy_and_panicking_tasks_stop_no_other() {
    let shard = Shard::default();
    shard.spawn(poll_fn(|cx| {
        cx.waker().wake_by_ref();
        Poll::Pending
    }));
    shard.spawn(async {
        let (sender, mut receiver) = mpsc::channel(1);
        while sender.send(()).await.is_ok() && receiver.recv().await.is_some() {}
    });
    let sleeper = run_on(&shard, tokio::time::sleep(Duration::from_millis(5)));
    assert_eq!(tokio::join!(sleeper, run_on(&shard, async { panic!("deliberate") })), (Some(()), None::<()>));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_task_or_wakeup_is_lost_between_threads() {
    let shards = Arc::new(Shards::default());
    let caller = |_| {
        let shards = shards.clone();
        tokio::spawn(async move {
            for round in 0..2000 {
                let other = shards.assign();
                let task = async move { run_on(&other, async move { round }).await };
                assert_eq!(run_on(&shards.assign(), task).await, Some(Some(round)));
            }
        })
    };
    futures_util::future::try_join_all((0..4).map(caller)).await.unwrap();
}

#[test]
fn tasks_are_dropped_with_the_runtime() {
    let (shard, held) = (Shard::default(), Arc::new(()));
    let holder = || {
        let held = (held.clone(), shard.clone());
        pending().map(move |()| drop(held))
    };
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
        shard.spawn(holder());
        run_on(&shard, async {}).await;
        shard.spawn(holder());
    });
    assert_eq!(Arc::strong_count(&held), 1);
}

#[derive(Default)]
struct Wakeups(AtomicUsize);

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn a_set_wakes_its_task_once_for_each_completion() {
    let (mut set, wakeups) = (FutureSet::default(), Arc::new(Wakeups::default()));
    let waker = Waker::from(wakeups.clone());
    let cx = &mut Context::from_waker(&waker);
    for count in [1, 200, 3] {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| oneshot::channel()).unzip();
        receivers.into_iter().for_each(|receiver| set.push(receiver));
        for (number, sender) in senders.into_iter().enumerate().rev() {
            assert_eq!(set.poll_next_unpin(cx), Poll::Pending);
            sender.send(number).unwrap();
            assert_eq!(set.poll_next_unpin(cx), Poll::Ready(Some(Ok(number))));
        }
        assert_eq!(set.poll_next_unpin(cx), Poll::Ready(None));
        assert_eq!(wakeups.0.swap(0, Ordering::Relaxed), count);
    }
}

#[test]
fn futures_start_in_order_despite_late_wakeups() {
    let mut set = FutureSet::default();
    let cx = &mut Context::from_waker(Waker::noop());
    for _ in 0..3 {
        for number in 0..4 {
            set.push(poll_fn(move |cx| {
                cx.waker().wake_by_ref();
                Poll::Ready(number)
            }));
        }
        assert_eq!(set.by_ref().collect::<Vec<_>>().now_or_never(), Some(vec![0, 1, 2, 3]));
        assert!(set.poll_begin_turn(cx).is_ready());
    }
}
