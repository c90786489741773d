//! Connects each half of a keeper to a dispatcher, whose tags are the numbers of its requests.

use std::io::{Read, Write};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use raft_model::Time;
use raft_wire::{Consistency, ReplyBody};

use super::{Keeper, KeeperState, Turn};
use crate::dispatcher::MEMBERS_REFRESH_INTERVAL;
use crate::request::watch_call::is_cluster_replaced;
use crate::{ClientError, ClientRequest, DialRequest, Dispatcher};

/// How long an idle lane keeps its connection.
const LINGER_TIME: Duration = Duration::from_secs(5);

/// The tag of *heartbeats*: reads that keep a lane connected to the current leader.
const HEARTBEAT_TAG: u64 = 0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LaneKind {
    Keys,
    Waiters,
}

impl LaneKind {
    pub(super) const ALL: [LaneKind; 2] = [LaneKind::Keys, LaneKind::Waiters];

    const fn heartbeat_interval(self) -> Duration {
        match self {
            LaneKind::Keys => MEMBERS_REFRESH_INTERVAL,
            // Nothing else tells a silent node from a lock that stays taken.
            LaneKind::Waiters => Duration::from_millis(500),
        }
    }
}

#[derive(Debug, Default)]
pub(super) enum LaneStatus {
    #[default]
    Stopped,
    /// The lane will run again without being woken.
    Awake,
    Asleep {
        waker: Waker,
        until: Time,
    },
}

impl KeeperState {
    /// Whether a lane has keys or waiters, and when it must next do something for them.
    fn work(&self, kind: LaneKind) -> (bool, Option<Time>) {
        match kind {
            LaneKind::Keys => (self.keys.has_work(), self.keys.next_deadline()),
            LaneKind::Waiters => (self.waiters.has_work(), self.waiters.next_deadline()),
        }
    }

    /// Adds the lane's waker to `wakers` if it would sleep too long. Returns whether to start it.
    pub(super) fn poll_lane(&mut self, kind: LaneKind, wakers: &mut Vec<Waker>) -> bool {
        let (has_work, deadline) = self.work(kind);
        let status = &mut self.lanes[kind as usize];
        let needs_start = has_work && matches!(status, LaneStatus::Stopped);
        match status {
            LaneStatus::Asleep { waker, until } if deadline.is_some_and(|at| at < *until) => {
                wakers.push(waker.clone());
            }
            _ if needs_start => {}
            _ => return false,
        }
        *status = LaneStatus::Awake;
        needs_start
    }
}

/// One half of a [`Keeper`]'s work. It stops when it has been idle for a while.
#[derive(Debug)]
pub struct Lane {
    keeper: Arc<Keeper>,
    kind: LaneKind,
    has_started: bool,
    has_stopped: bool,
    /// The number of the accepted connection, if there is one.
    connection: Option<u64>,
    /// When the next heartbeat is due.
    heartbeat_at: Time,
    is_heartbeat_pending: bool,
    idle_since: Option<Time>,
}

/// What the event loop of a [`Lane`] waits for, besides the dispatcher's socket and the waker.
#[derive(Debug)]
pub struct LaneWait {
    /// A socket to open for the dispatcher.
    pub dial: Option<DialRequest>,
    /// When to run the lane again at the latest.
    pub until: Time,
}

impl Lane {
    pub(super) const fn new(keeper: Arc<Keeper>, kind: LaneKind) -> Lane {
        Lane {
            keeper,
            kind,
            has_started: false,
            has_stopped: false,
            connection: None,
            heartbeat_at: Time::ZERO,
            is_heartbeat_pending: false,
            idle_since: None,
        }
    }

    /// Handles replies and timers, and sends requests. Returns `None` once the lane has stopped.
    pub fn run<S: Read + Write>(
        &mut self,
        dispatcher: &mut Dispatcher<S, u64>,
        waker: &Waker,
    ) -> Option<LaneWait> {
        let keeper = Arc::clone(&self.keeper);
        // Read first, so that a reply that has arrived counts even if the lane runs late.
        dispatcher.read();
        dispatcher.handle_timeout(keeper.host.now());
        let mut dial = None;
        loop {
            let until = keeper.with_state(|state, now| {
                let until = self.exchange(state, dispatcher, now);
                self.has_stopped = until.is_none();
                let to_status = |until| LaneStatus::Asleep { waker: waker.clone(), until };
                state.lanes[self.kind as usize] = until.map_or(LaneStatus::Stopped, to_status);
                until
            })?;
            dial = dispatcher.send(keeper.host.now()).or(dial);
            // Sending may fail requests, or close the connection.
            let connection = dispatcher.accepted_connection().map(|(number, _)| number);
            if dispatcher.completed.is_empty() && connection == self.connection {
                let until = dispatcher.next_deadline().map_or(until, |at| at.min(until));
                return Some(LaneWait { dial, until });
            }
        }
    }

    /// Takes outcomes from the dispatcher, and gives it requests. Returns when to do that again, or
    /// `None` to stop.
    fn exchange<S: Read + Write>(
        &mut self,
        state: &mut KeeperState,
        dispatcher: &mut Dispatcher<S, u64>,
        now: Time,
    ) -> Option<Time> {
        self.follow_connection(state, dispatcher, now);
        while let Some((tag, result)) = dispatcher.take_completed() {
            if result.is_ok() && self.kind == LaneKind::Keys {
                state.last_endpoint = Some(dispatcher.endpoint().clone());
            }
            self.handle_result(state, dispatcher, (tag, result), now);
        }
        match self.kind {
            LaneKind::Keys => {
                dispatcher.cancel_unsent(|tag| *tag != HEARTBEAT_TAG && !state.keys.awaits(*tag));
                state.keys.send_due(dispatcher, now);
            }
            LaneKind::Waiters => state.waiters.send_due(dispatcher, &state.keys, now),
        }
        let (has_work, deadline) = state.work(self.kind);
        if !has_work {
            let stop_at = *self.idle_since.get_or_insert(now) + LINGER_TIME;
            let has_connection = self.connection.is_some() || dispatcher.is_connecting();
            return (now < stop_at && has_connection).then_some(stop_at);
        }
        self.idle_since = None;
        if !self.is_heartbeat_pending && now >= self.heartbeat_at {
            self.is_heartbeat_pending = true;
            self.heartbeat_at = now + self.kind.heartbeat_interval();
            let timeout = dispatcher.options.timeout;
            dispatcher.submit(
                ClientRequest::probe_read(Consistency::Lease),
                HEARTBEAT_TAG,
                now,
                timeout,
            );
        }
        // The outcome of a pending heartbeat runs the lane anyway.
        let heartbeat_at = if self.is_heartbeat_pending {
            now + dispatcher.options.timeout
        } else {
            self.heartbeat_at
        };
        Some(deadline.map_or(heartbeat_at, |at| at.min(heartbeat_at)))
    }

    fn follow_connection<S: Read + Write>(
        &mut self,
        state: &mut KeeperState,
        dispatcher: &mut Dispatcher<S, u64>,
        now: Time,
    ) {
        if !std::mem::replace(&mut self.has_started, true) {
            self.heartbeat_at = now + self.kind.heartbeat_interval();
            state.last_endpoint.iter().for_each(|endpoint| dispatcher.prefer_endpoint(endpoint));
        }
        let accepted = dispatcher.accepted_connection();
        let connection = accepted.map(|(number, _)| number);
        if std::mem::replace(&mut self.connection, connection) == connection {
            return;
        }
        if let Some((_, epoch)) = accepted {
            state.observe_epoch(epoch, now);
        }
        if self.kind == LaneKind::Waiters {
            state.waiters.forget_watches(now);
        }
    }

    fn handle_result<S: Read + Write>(
        &mut self,
        state: &mut KeeperState,
        dispatcher: &mut Dispatcher<S, u64>,
        (tag, result): (u64, Result<ReplyBody, ClientError>),
        now: Time,
    ) {
        if result.as_ref().is_err_and(is_cluster_replaced) {
            state.on_cluster_replaced(now);
        }
        self.is_heartbeat_pending &= tag != HEARTBEAT_TAG;
        match (self.kind, tag, result) {
            (LaneKind::Waiters, HEARTBEAT_TAG, Err(error)) => {
                state.waiters.finish_all(|| Turn::Failed(error.duplicate()));
            }
            (_, HEARTBEAT_TAG, _) => {}
            (LaneKind::Keys, tag, result) => state.keys.handle_result(tag, result, now),
            (LaneKind::Waiters, tag, result) => {
                state.waiters.handle_result((tag, result), dispatcher, &state.keys, now)
            }
        }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        if self.has_stopped {
            return;
        }
        self.keeper.with_state(|state, _| {
            state.lanes[self.kind as usize] = LaneStatus::Stopped;
            match self.kind {
                LaneKind::Keys => state.keys.abort_all(),
                LaneKind::Waiters => {
                    state.waiters.finish_all(|| Turn::Failed(ClientError::client_stopped()));
                }
            }
        });
    }
}
