//! The *keeper* runs all ephemeral keys and locks of a client, without I/O. It writes each key in a
//! session of its own, renews that session, follows the lock's queue, and closes the session in
//! the end.
//!
//! Calls only hold handles, so a call can be cancelled at any point: dropping its handle
//! tells the keeper to remove whatever the call may have written, however long that takes.
//!
//! The work is divided into two [lanes](Lane), each with one connection, for any number of keys:
//!
//! - `keys` writes, renews and closes. `key` has the steps of one key.
//! - `waiters` reads and watches the queues, so that renewals never wait behind a long scan.
//!   `queue_reader` has the steps for one queue.
//!
//! The async client runs the lanes as tasks, the blocking one on threads, and the simulator in its
//! event loop.

mod handles;
mod key;
mod keys;
mod lane;
mod manual_lock;
mod queue_reader;
mod waiters;

use std::fmt::Debug;
use std::mem::take;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;
use std::time::Duration;

use raft_model::{Epoch, Time};

pub(crate) use self::handles::WaiterHandle;
pub use self::handles::{KeyHandle, first_of};
use self::keys::KeyTable;
pub use self::lane::{Lane, LaneWait};
use self::lane::{LaneKind, LaneStatus};
pub use self::manual_lock::ManualLock;
use self::waiters::WaiterTable;
pub(crate) use self::waiters::{Turn, WaiterTiming};
use crate::Endpoint;

/// What a [`Keeper`] needs from the program that runs it.
pub trait KeeperHost: Debug + Send + Sync {
    /// Reads the monotonic clock.
    fn now(&self) -> Time;

    /// Returns 128 random bits.
    fn random(&self) -> u128 {
        rand::random()
    }

    /// Starts an event loop with a new dispatcher, which calls [`Lane::run`] until that returns
    /// `None`. If it drops the lane earlier, the lane's calls fail.
    fn start(&self, lane: Lane);
}

/// Keeps the ephemeral keys and locks of a client.
#[derive(Debug)]
pub struct Keeper {
    host: AssertUnwindSafe<Box<dyn KeeperHost>>,
    state: Mutex<KeeperState>,
}

#[derive(Debug)]
struct KeeperState {
    keys: KeyTable,
    waiters: WaiterTable,
    /// Indexed by [`LaneKind`].
    lanes: [LaneStatus; 2],
    /// Where a new lane connects. A random node might be unresponsive.
    last_endpoint: Option<Endpoint>,
    /// The highest epoch that a node has reported.
    epoch: Epoch,
    /// Whether the nodes have been found to belong to another cluster.
    is_cluster_replaced: bool,
}

impl Keeper {
    /// Creates an idle keeper, whose calls take up to `timeout`.
    pub fn new(host: impl KeeperHost + 'static, timeout: Duration) -> Arc<Keeper> {
        let state = KeeperState {
            keys: KeyTable::new(timeout),
            waiters: WaiterTable::default(),
            lanes: Default::default(),
            last_endpoint: None,
            epoch: Epoch::ZERO,
            is_cluster_replaced: false,
        };
        Arc::new(Keeper { host: AssertUnwindSafe(Box::new(host)), state: Mutex::new(state) })
    }

    /// Reports that a node has accepted another connection of the client.
    #[cfg(feature = "tokio")]
    pub(crate) fn on_connected(self: &Arc<Self>, endpoint: &Endpoint, epoch: Epoch) {
        self.with_state(|state, _| state.last_endpoint = Some(endpoint.clone()));
        self.observe_epoch(epoch);
    }

    /// Reports the epoch of a node that the client has reached.
    #[cfg(feature = "tokio")]
    pub(crate) fn observe_epoch(self: &Arc<Self>, epoch: Epoch) {
        self.with_state(|state, now| state.observe_epoch(epoch, now));
    }

    /// Reports that another connection of the client has found only nodes of another cluster, such
    /// as one that was restored from a backup.
    #[cfg(feature = "tokio")]
    pub(crate) fn on_cluster_replaced(self: &Arc<Self>) {
        self.with_state(KeeperState::on_cluster_replaced);
    }

    pub(crate) fn is_cluster_replaced(self: &Arc<Self>) -> bool {
        self.with_state(|state, _| state.is_cluster_replaced)
    }

    /// The keys of the lock waiters that haven't been removed yet, but should be.
    pub(crate) fn leaving_keys(self: &Arc<Self>) -> Vec<Vec<u8>> {
        self.with_state(|state, _| state.keys.leaving_keys().cloned().collect())
    }

    /// Runs `f`, and then wakes or starts whatever has something to do.
    ///
    /// The clock is read under the lock. So once a handle has seen a key's deadline pass, no lane
    /// can extend it with an earlier reading.
    fn with_state<T>(self: &Arc<Self>, f: impl FnOnce(&mut KeeperState, Time) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = f(&mut state, self.host.now());
        let mut wakers = take(&mut state.keys.woken);
        wakers.append(&mut state.waiters.woken);
        let needs_start = LaneKind::ALL.map(|kind| state.poll_lane(kind, &mut wakers));
        // Waking a task or dropping a lane may lock the state again.
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        for (kind, _) in LaneKind::ALL.into_iter().zip(needs_start).filter(|(_, needed)| *needed) {
            self.host.start(Lane::new(Arc::clone(self), kind));
        }
        result
    }
}

impl KeeperState {
    /// A new epoch follows the loss of a majority, and may lack any key.
    fn observe_epoch(&mut self, epoch: Epoch, now: Time) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.lose_all("the cluster has been recovered from a minority", now);
        }
    }

    /// An outage in which one address belongs to another cluster looks the same as a restore. A key
    /// that is given up needlessly does less harm than a lock with two holders.
    fn on_cluster_replaced(&mut self, now: Time) {
        self.is_cluster_replaced = true;
        self.lose_all("the cluster was replaced or restored", now);
    }

    fn lose_all(&mut self, cause: &str, now: Time) {
        self.keys.lose_all(cause, now);
        self.waiters.finish_all(|| Turn::Gone);
    }
}

/// The tasks or threads that wait for a key or a waiter to change.
#[derive(Debug, Default)]
struct Wakers(Vec<Waker>);

impl Wakers {
    fn register(&mut self, waker: &Waker) {
        if !self.0.iter().any(|known| known.will_wake(waker)) {
            self.0.push(waker.clone());
        }
    }
}
