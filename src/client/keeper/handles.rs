//! The calls of a keeper. Their futures need no runtime, and can be dropped at any time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use raft_model::{Index, Time};
use raft_state::kv::{Command, Operation};

use super::key::{EphemeralKey, KeyKind, KeySpec};
use super::keys::KeyId;
use super::queue_reader::{Place, QueueReader};
use super::waiters::{QueueName, WaiterId};
use super::{Keeper, Turn, WaiterTiming};
use crate::lock_queue::{KeyTtl, LockQueue, lock_lost_error};
use crate::request::arguments::{check_operation, check_session_ttl};
use crate::session::managed;
use crate::{ClientError, ClientRequest};

impl Keeper {
    /// Writes a key that lives as long as its handle.
    pub async fn put_ephemeral(
        self: &Arc<Self>,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<KeyHandle, ClientError> {
        let session_name = managed::name_from(self.host.random()).into_bytes();
        let (key, value, ttl) = (key.to_vec(), value.to_vec(), KeyTtl::new(ttl));
        self.write(KeySpec { key, value, session_name, ttl, kind: KeyKind::Ephemeral }).await
    }

    /// Waits for a lock, which is held as long as its handle lives.
    pub async fn lock(
        self: &Arc<Self>,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<KeyHandle, ClientError> {
        let queue = LockQueue::new(name);
        let key = self.enqueue(&queue, value, ttl, KeyKind::Lock).await?;
        key.wait_in(&key.join(queue), |turn| !matches!(turn, Turn::Behind)).await?;
        key.unless_lost()
    }

    /// Like [`Keeper::lock`], but returns `None` if another waiter is ahead.
    pub async fn try_lock(
        self: &Arc<Self>,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Option<KeyHandle>, ClientError> {
        let queue = LockQueue::new(name);
        let key = self.enqueue(&queue, value, ttl, KeyKind::Lock).await?;
        if key.wait_in(&key.join(queue), |_| true).await? {
            return key.unless_lost().map(Some);
        }
        // The program may exit next. If this fails, the keeper keeps trying.
        let _ = key.release().await;
        Ok(None)
    }

    pub(super) async fn enqueue(
        self: &Arc<Self>,
        queue: &LockQueue,
        value: &[u8],
        ttl: Duration,
        kind: KeyKind,
    ) -> Result<KeyHandle, ClientError> {
        let (key, session_name) = queue.new_waiter(self.host.random() as u64);
        let (value, ttl) = (value.to_vec(), KeyTtl::new(ttl));
        self.write(KeySpec { key, value, session_name, ttl, kind }).await
    }

    async fn write(self: &Arc<Self>, spec: KeySpec) -> Result<KeyHandle, ClientError> {
        let operation = Operation::Put { key: &spec.key, value: &spec.value };
        check_operation(&operation)?;
        // This checks the size, before there is a session to close.
        ClientRequest::command(&Command::Change { session: None, operation })?;
        check_session_ttl(spec.ttl.0)?;
        let (key, kind) = (spec.key.clone(), spec.kind);
        let id = self.with_state(|state, now| state.keys.insert(spec, now));
        let mut handle = KeyHandle { keeper: Arc::clone(self), id, key, written_at: Index::ZERO };
        let result = handle.result().await;
        if result.is_err() && kind == KeyKind::ManualLock {
            // The program may exit next.
            handle.update(EphemeralKey::clean_up);
            let _ = handle.result().await;
        }
        result?;
        handle.written_at = handle.observe(None, |key, _| key.written_at);
        Ok(handle)
    }

    /// Adds a waiter without a key, which is first once the waiter with this key is gone.
    pub(crate) fn observe_waiter(
        self: &Arc<Self>,
        queue: LockQueue,
        key: &[u8],
        token: Index,
        timing: WaiterTiming,
    ) -> WaiterHandle {
        let reader = QueueReader::for_one_key(queue, token, key.to_vec());
        self.add_waiter((key.to_vec(), reader), Place { token: token.next(), key: None }, timing)
    }

    fn add_waiter(
        self: &Arc<Self>,
        queue: (QueueName, QueueReader),
        place: Place,
        timing: WaiterTiming,
    ) -> WaiterHandle {
        let id = self.with_state(|state, now| state.waiters.insert(queue, place, timing, now));
        WaiterHandle { keeper: Arc::clone(self), id }
    }
}

/// A key that its keeper has written. Dropping the handle removes the key in the background.
#[derive(Debug)]
pub struct KeyHandle {
    pub(super) keeper: Arc<Keeper>,
    id: KeyId,
    key: Vec<u8>,
    written_at: Index,
}

impl KeyHandle {
    /// The key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The entry that wrote the key.
    #[must_use]
    pub const fn written_at(&self) -> Index {
        self.written_at
    }

    /// Until when the key certainly exists, unless a client deletes it. `None` once it is lost.
    #[must_use]
    pub fn alive_until(&self) -> Option<Time> {
        self.observe(None, |key, now| key.alive_until().filter(|until| now < *until))
    }

    /// Waits until the keeper has given up the key. If its lanes don't run, that is later than
    /// [`KeyHandle::alive_until`].
    pub async fn lost(&self) {
        poll_fn(|context| {
            let is_kept = self.observe(Some(context.waker()), |key, _| key.alive_until().is_some());
            if is_kept { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Removes the key. After an error, the keeper keeps trying.
    pub async fn release(self) -> Result<(), ClientError> {
        self.update(EphemeralKey::release);
        self.result().await
    }

    fn unless_lost(self) -> Result<KeyHandle, ClientError> {
        if self.alive_until().is_some() { Ok(self) } else { Err(lock_lost_error()) }
    }

    pub(super) fn observe<T>(
        &self,
        waker: Option<&Waker>,
        read: impl FnOnce(&mut EphemeralKey, Time) -> T,
    ) -> T {
        self.keeper.with_state(|state, now| read(state.keys.observe(self.id, waker), now))
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut EphemeralKey, Time)) {
        self.keeper.with_state(|state, now| state.keys.update(self.id, |key| change(key, now)));
    }

    /// Waits for the outcome of the latest call.
    pub(super) async fn result(&self) -> Result<(), ClientError> {
        poll_fn(|context| {
            let result = self.observe(Some(context.waker()), |key, _| key.take_result());
            result.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Starts following the queue that this key is in.
    pub(super) fn join(&self, queue: LockQueue) -> WaiterHandle {
        let place = Place { token: self.written_at, key: Some(self.key.clone()) };
        let name = queue.prefix().to_vec();
        self.keeper.add_waiter((name, QueueReader::new(queue)), place, self.waiter_timing())
    }

    pub(crate) fn waiter_timing(&self) -> WaiterTiming {
        self.observe(None, |key, _| WaiterTiming {
            check_interval: key.spec.ttl.0,
            timeout: key.step_timeout(),
        })
    }

    /// Waits for a turn that `is_enough` accepts, and returns whether the waiter is first. Fails if
    /// the key is lost.
    pub(super) async fn wait_in(
        &self,
        waiter: &WaiterHandle,
        is_enough: impl Fn(&Turn) -> bool,
    ) -> Result<bool, ClientError> {
        match first_of(self.lost(), waiter.turn(is_enough)).await {
            Some(Turn::Failed(error)) => Err(error),
            Some(Turn::Gone) | None => {
                self.update(|key, now| key.lose("it was deleted or overwritten", now));
                Err(lock_lost_error())
            }
            Some(turn) => Ok(matches!(turn, Turn::First)),
        }
    }
}

impl Drop for KeyHandle {
    fn drop(&mut self) {
        self.keeper.with_state(|state, now| state.keys.on_handle_dropped(self.id, now));
    }
}

/// Makes the keeper follow a waiter's queue, until the waiter's turn is final or this is dropped.
#[derive(Debug)]
pub(crate) struct WaiterHandle {
    keeper: Arc<Keeper>,
    id: WaiterId,
}

impl WaiterHandle {
    /// Waits for a known turn that `is_enough` accepts.
    pub(crate) async fn turn(&self, is_enough: impl Fn(&Turn) -> bool) -> Turn {
        poll_fn(|context| {
            let turn = self.current_turn(context.waker());
            let is_ready = !matches!(turn, Turn::Unknown) && is_enough(&turn);
            if is_ready { Poll::Ready(turn) } else { Poll::Pending }
        })
        .await
    }

    pub(super) fn current_turn(&self, waker: &Waker) -> Turn {
        self.keeper.with_state(|state, _| state.waiters.observe(self.id, waker).duplicate())
    }
}

impl Drop for WaiterHandle {
    fn drop(&mut self) {
        self.keeper.with_state(|state, now| state.waiters.remove(self.id, now));
    }
}

/// Runs `future`, unless `stop` finishes first.
pub async fn first_of<T>(
    stop: impl Future<Output = ()>,
    future: impl Future<Output = T>,
) -> Option<T> {
    let (mut stop, mut future) = (pin!(stop), pin!(future));
    poll_fn(|context| match stop.as_mut().poll(context) {
        Poll::Ready(()) => Poll::Ready(None),
        Poll::Pending => future.as_mut().poll(context).map(Some),
    })
    .await
}
