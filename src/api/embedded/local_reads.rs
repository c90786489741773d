//! Reads of the node's own state machine, and the wait for an entry to be applied to it.
//!
//! A read is a function in the [`ReadQueue`]. The event loop notices it there, and has the executor
//! thread run it between two batches of commands.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, mem, thread};

use raft_model::Index;
use raft_server::{EmbeddedRequest, ExitReason, LocalReads, MachineType};
use raft_state::machine::Error;

use super::monitor::Monitor;
use super::{Node, NodeStoppedError, WaitError};

/// Calls a function with the application's state machine. It knows how the node has wrapped that.
pub(super) type Inspector<M> = fn(&MachineType, Box<dyn FnOnce(&M) + '_>) -> Result<(), Error>;

/// Runs a read, or fails it.
type QueuedRead = Box<dyn FnOnce(Result<&MachineType, NodeStoppedError>) + Send>;

/// The inner error is a panic of the application's function.
type ReadOutcome<T> = Result<thread::Result<T>, NodeStoppedError>;

impl<M: 'static> Node<M> {
    /// Calls `read` with this node's state machine, and returns its result. This needs neither a
    /// leader nor a majority, so **the state may be outdated**. It is as current as a
    /// [`Leadership`](super::Leadership) or [`Node::wait_for_applied`] promises. For a linearizable
    /// read on any node, send a query with a [client](Node::client).
    ///
    /// `read` runs on the state machine's thread between two batches of commands, and delays them
    /// as a query does. It waits while the node loads the leader's snapshot, and after a start until
    /// the node has applied the entries that it knew to be committed. A new node waits until it has
    /// caught up with a leader.
    ///
    /// Never call this from the state machine, another read, or a callback in the
    /// [`Options`](super::Options): it would wait forever.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use raft_node::embedded::TestCluster;
    /// # use raft_node::machine::{Context, SerdeMachine};
    /// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// # struct Counter(u64);
    /// # impl SerdeMachine for Counter {
    /// #     const NAME: &'static str = "counter";
    /// #     type Command = u64;
    /// #     type Reply = ();
    /// #     type Query = ();
    /// #     type Answer = u64;
    /// #     fn apply(&mut self, _: &Context<'_>, by: u64) { self.0 += by }
    /// #     fn query(&self, _: &Context<'_>, (): ()) -> u64 { self.0 }
    /// # }
    /// # raft_test_support::deadline::start();
    /// # let cluster = TestCluster::<Counter>::start(1, &[])?;
    /// # let (node, mut client) = (cluster.node(1), cluster.client());
    /// let written = client.propose::<Counter>(&5)?;
    /// // A follower applies the command a little later than the leader.
    /// node.wait_for_applied(written.id.index, Duration::from_secs(5))?;
    /// assert_eq!(node.read(|counter| counter.0)?, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// If the node fails or begins to shut down first.
    ///
    /// # Panics
    ///
    /// If `read` panics. The node keeps running, unless `panic = "abort"` ends the process. Also for
    /// a [`TestCluster`](super::TestCluster) of the key-value store, which only clients can read.
    pub fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, NodeStoppedError> {
        let pending = self.queue_read(read);
        Ok(pending.outcome.wait(Option::take)?.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// The async version of [`Node::read`]. Dropping the future cancels the read, unless it has
    /// begun. Requires the `tokio` feature.
    #[cfg(feature = "tokio")]
    pub async fn read_async<T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, NodeStoppedError> {
        let pending = self.queue_read(read);
        let outcome = pending.outcome.wait_async(Option::take).await?;
        Ok(outcome.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    fn queue_read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> PendingRead<'_, T> {
        let inspector = self.inspector.expect("only a client can read the key-value store");
        let outcome = Arc::new(Monitor::<Option<ReadOutcome<T>>>::default());
        let shared_outcome = Arc::clone(&outcome);
        let id = self.progress.reads.push(Box::new(move |machine| {
            let result = machine.and_then(|machine| run_read(inspector, machine, read));
            shared_outcome.update(|outcome| *outcome = Some(result));
        }));
        self.wake_event_loop();
        PendingRead { queue: &self.progress.reads, id, outcome }
    }
}

impl<M> Node<M> {
    /// Blocks until this node has applied the log up to `index`, such as the `id.index` of a write's
    /// response. Every later [`Node::read`] reflects that entry.
    ///
    /// Never call this from the state machine, a read, or a callback in the
    /// [`Options`](super::Options): it would block the thread that it waits for.
    pub fn wait_for_applied(&self, index: Index, timeout: Duration) -> Result<(), WaitError> {
        self.announce_wait(index);
        let applied = &self.progress.applied;
        WaitError::check(applied.wait_timeout(timeout, |applied| applied.result_for(index)))
    }

    /// The async version of [`Node::wait_for_applied`], which fails only if the node stops. The
    /// future can be dropped at any time. Requires the `tokio` feature.
    #[cfg(feature = "tokio")]
    pub async fn applied(&self, index: Index) -> Result<(), NodeStoppedError> {
        self.announce_wait(index);
        self.progress.applied.wait_async(|applied| applied.result_for(index)).await
    }

    fn announce_wait(&self, index: Index) {
        if self.progress.applied.lock().index < index {
            self.send_request(EmbeddedRequest::Awaits(index));
        }
    }
}

fn run_read<M, T>(
    inspector: Inspector<M>,
    machine: &MachineType,
    read: impl FnOnce(&M) -> T,
) -> ReadOutcome<T> {
    let mut result = None;
    // A read can't leave a command half applied, so its panic needn't stop the node.
    let guarded_read = |state: &M| result = Some(catch_unwind(AssertUnwindSafe(|| read(state))));
    // This fails only after a failure of the state machine, which stops the node.
    inspector(machine, Box::new(guarded_read))
        .map_err(|error| ExitReason::Panic(error.to_string()))?;
    Ok(result.expect("the inspector has called the function"))
}

/// Removes its read from the queue when dropped, so that cancelled reads don't pile up.
struct PendingRead<'a, T> {
    queue: &'a ReadQueue,
    id: u64,
    outcome: Arc<Monitor<Option<ReadOutcome<T>>>>,
}

impl<T> Drop for PendingRead<'_, T> {
    fn drop(&mut self) {
        let read = self.queue.lock().reads.remove(&self.id);
        // This may run the application's destructors, so the queue is unlocked by now.
        drop(read);
    }
}

#[derive(Default)]
pub(super) struct ReadQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    /// The keys increase in the order of arrival.
    reads: BTreeMap<u64, QueuedRead>,
    last_id: u64,
    exit: Option<NodeStoppedError>,
}

impl ReadQueue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a read, and returns its id.
    fn push(&self, read: QueuedRead) -> u64 {
        let mut state = self.lock();
        state.last_id += 1;
        let id = state.last_id;
        if let Some(exit) = state.exit.clone() {
            drop(state);
            read(Err(exit));
        } else {
            state.reads.insert(id, read);
        }
        id
    }

    /// Removes the oldest read, unless it arrived after the one with `last_id`.
    fn pop_up_to(&self, last_id: u64) -> Option<QueuedRead> {
        let mut state = self.lock();
        let oldest = state.reads.first_entry()?;
        (*oldest.key() <= last_id).then(|| oldest.remove())
    }

    /// Fails the queued reads and all later ones.
    pub(super) fn close(&self, exit: &NodeStoppedError) {
        self.lock().exit = Some(exit.clone());
        let reads = mem::take(&mut self.lock().reads);
        reads.into_values().for_each(|read| read(Err(exit.clone())));
    }
}

impl LocalReads for ReadQueue {
    fn is_empty(&self) -> bool {
        self.lock().reads.is_empty()
    }

    fn serve_queued(&self, machine: &MachineType, has_time: &mut dyn FnMut() -> bool) {
        let last_id = self.lock().last_id;
        while let Some(read) = self.pop_up_to(last_id) {
            read(Ok(machine));
            if !has_time() {
                break;
            }
        }
    }
}

impl fmt::Debug for ReadQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadQueue").finish_non_exhaustive()
    }
}
