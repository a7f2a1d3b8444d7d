//! The tasks of a simulation, and those of them that are ready.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use fastrand::Rng;
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// The ready tasks, sorted by id. The channels of tokio wake tasks in a random order, which must
/// not change the run.
type Ready = Arc<Mutex<Vec<Arc<Task>>>>;

/// A task, which is also its own waker.
pub(super) struct Task {
    id: u64,
    pub(super) node: u64,
    stage: Mutex<Stage>,
    ready: Ready,
}

enum Stage {
    Waiting(BoxFuture<'static, ()>),
    Running,
    Ended,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut ready = self.ready.lock();
        if let Err(at) = ready.binary_search_by_key(&self.id, |task| task.id) {
            ready.insert(at, Arc::clone(self));
        }
    }
}

impl Task {
    fn enter(&self, stage: Stage) -> Stage {
        std::mem::replace(&mut *self.stage.lock(), stage)
    }
}

#[derive(Default)]
struct Living {
    by_id: BTreeMap<u64, Arc<Task>>,
    last_id: u64,
}

/// See the module. No lock is held while a future runs or is dropped: both may start and wake
/// tasks.
#[derive(Default)]
pub(super) struct Tasks {
    living: Mutex<Living>,
    ready: Ready,
}

impl Tasks {
    pub(super) fn spawn(&self, node: u64, future: BoxFuture<'static, ()>) {
        let mut living = self.living.lock();
        living.last_id += 1;
        let task = Arc::new(Task {
            id: living.last_id,
            node,
            stage: Mutex::new(Stage::Waiting(future)),
            ready: Arc::clone(&self.ready),
        });
        task.wake_by_ref();
        living.by_id.insert(task.id, task);
    }

    /// Takes one of the ready tasks, drawn from `choice`.
    pub(super) fn take_ready(&self, choice: &Mutex<Rng>) -> Option<Arc<Task>> {
        let mut ready = self.ready.lock();
        let at = match ready.len() {
            0 => return None,
            1 => 0,
            many => choice.lock().usize(..many),
        };
        Some(ready.remove(at))
    }

    /// Polls `task`, unless it has ended.
    pub(super) fn poll(&self, task: &Arc<Task>) {
        let Stage::Waiting(mut future) = task.enter(Stage::Running) else {
            task.enter(Stage::Ended);
            return;
        };
        let waker = Waker::from(Arc::clone(task));
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        let mut stage = task.stage.lock();
        // The task may have ended its own node.
        if polled.is_pending() && matches!(*stage, Stage::Running) {
            *stage = Stage::Waiting(future);
            return;
        }
        *stage = Stage::Ended;
        drop(stage);
        self.living.lock().by_id.remove(&task.id);
    }

    /// Drops all tasks of `node` where they wait.
    pub(super) fn kill(&self, node: u64) {
        let mut killed = Vec::new();
        self.living.lock().by_id.retain(|_, task| {
            if task.node == node {
                killed.push(task.enter(Stage::Ended));
            }
            task.node != node
        });
        drop(killed);
    }

    /// Forgets the ready tasks. They refer to their own list, and would stay in memory.
    pub(super) fn clear(&self) {
        let ready = std::mem::take(&mut *self.ready.lock());
        drop(ready);
    }
}
