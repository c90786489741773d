//! Decides which *upstream* connection (from the gate to the cluster) carries which batch of
//! commands.
//!
//! The pool has a fixed set of connections, which the event loop identifies by index:
//!
//! ```text
//! | dedicated: writes | dedicated: reads | shared: writes | shared: reads |
//! 0                             DEDICATED_UPSTREAMS                UPSTREAM_COUNT
//! ```
//!
//! Nodes grant permissions per connection. The *dedicated* connections use the gate's own
//! credentials, and serve the clients that haven't logged in (`UserId::GATE`). A *shared*
//! connection takes the credentials of whichever user needs it.
//!
//! In each iteration, the event loop calls [`UpstreamPool::next_work`] until it returns `None`, and
//! starts each work item on its connection. It calls [`UpstreamPool::on_work_finished`] when a
//! connection has finished.

use std::time::Duration;

use mio::Token;
use raft_client::rules::HandshakeOptions;
use raft_client::{ClientAuth, Endpoint};
use raft_model::Time;

use super::connection::{TrafficClass, Upstream};
use super::transport::DispatcherFactory;
use crate::redis::gate::{Batch, BatchKind, BatchWeight, Gate, UserId, WorkItem};
use crate::redis::io::Io;

const DEDICATED_WRITER_COUNT: usize = 16;
const DEDICATED_READER_COUNT: usize = 3;

const SHARED_WRITER_COUNT: usize = 24;
const SHARED_READER_COUNT: usize = 10;

/// A batch with this many commands indicates that clients are sending continuously.
const BUSY_BATCH_COMMANDS: usize = 8;

/// The maximum number of in-flight reads per user, besides one express batch.
const MAX_READS_PER_USER: usize = DEDICATED_READER_COUNT - 1;

/// After this time without work, a shared connection closes its socket.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The total number of connections.
pub(crate) const UPSTREAM_COUNT: usize =
    DEDICATED_UPSTREAMS + SHARED_WRITER_COUNT + SHARED_READER_COUNT;
const DEDICATED_UPSTREAMS: usize = DEDICATED_WRITER_COUNT + DEDICATED_READER_COUNT;

/// All upstream connections.
pub(crate) struct UpstreamPool<T: Io> {
    upstreams: Vec<Upstream<T>>,
    /// The logged-in user whose work was started last. The round robin continues after that user.
    last_served: UserId,
    /// The node that responded to the last write batch; `None` if that batch failed. If each
    /// connection searched for the leader independently, each would have to wait for an
    /// unresponsive former leader.
    leader: Option<Endpoint>,
}

/// One user's load on the write connections, or on the read connections.
struct UserLoad {
    /// The index of the connection that should start the user's next work, if one is idle.
    idle_index: Option<usize>,
    /// The number of connections that are carrying the user's work.
    busy_count: usize,
    /// The number of the user's in-flight write batches, by [`class_index`].
    batch_counts: [usize; 6],
    /// Whether more than half of the shared connections are busy, for any user.
    is_pool_busy: bool,
    /// Whether another batch that may take long leaves about a quarter of the connections free.
    has_room_for_bulk: bool,
    has_express_read: bool,
}

impl UserLoad {
    /// The number of batches of this one's class that count as in flight, or `None` if it must wait.
    /// When the pool is busy, even one counts as too many: further small batches would take over the
    /// connections of other users, who would then have to log in again.
    fn in_flight(&self, batch: &Batch) -> Option<usize> {
        let batch_count = self.batch_counts[class_index(batch)];
        (self.has_room_for_bulk || batch.weight() == BatchWeight::Light)
            .then_some(if self.is_pool_busy && batch_count > 0 { usize::MAX } else { batch_count })
    }

    fn poll_read(&self, user: UserId, gate: &mut Gate) -> Option<WorkItem> {
        if !self.has_express_read
            && let Some(work) = gate.poll_express_read(user)
        {
            return Some(work);
        }
        let ordinary_count = self.busy_count - usize::from(self.has_express_read);
        (ordinary_count < MAX_READS_PER_USER && self.has_room_for_bulk)
            .then(|| gate.poll_read(user))?
    }
}

fn class_index(batch: &Batch) -> usize {
    2 * batch.weight() as usize + usize::from(batch.kind == BatchKind::Direct)
}

impl<T: Io> UpstreamPool<T> {
    /// `handshake` includes the gate's own credentials. The tokens of the sockets count up from
    /// `first_token`.
    pub(crate) fn new(
        factory: &mut DispatcherFactory,
        handshake: &HandshakeOptions,
        first_token: Token,
    ) -> UpstreamPool<T> {
        let groups = [
            (TrafficClass::Writes, DEDICATED_WRITER_COUNT),
            (TrafficClass::Reads, DEDICATED_READER_COUNT),
            (TrafficClass::Writes, SHARED_WRITER_COUNT),
            (TrafficClass::Reads, SHARED_READER_COUNT),
        ];
        let classes =
            groups.into_iter().flat_map(|(traffic, count)| std::iter::repeat_n(traffic, count));
        let upstreams = classes.enumerate().map(|(index, traffic)| {
            let token = Token(first_token.0 + index);
            Upstream::new(traffic, index, token, handshake.clone(), factory)
        });
        UpstreamPool { upstreams: upstreams.collect(), last_served: UserId::GATE, leader: None }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Upstream<T>> {
        self.upstreams.iter()
    }

    /// Whether exactly one write batch is in flight, and it has many commands. Further writes of
    /// its user are then held back anyway, so the event loop needn't wake up for each arriving
    /// command.
    pub(crate) fn has_single_busy_batch(&self) -> bool {
        let writers =
            self.upstreams.iter().filter(|upstream| upstream.traffic == TrafficClass::Writes);
        let mut batches = writers.filter_map(Upstream::batch);
        let Some(batch) = batches.next() else { return false };
        batch.command_count() >= BUSY_BATCH_COMMANDS && batches.next().is_none()
    }

    /// The memory used by partly received responses.
    pub(crate) fn partial_response_bytes(&self) -> usize {
        self.upstreams.iter().map(|upstream| upstream.dispatcher.partial_bytes()).sum()
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> &mut Upstream<T> {
        &mut self.upstreams[index]
    }

    /// Records that a connection has finished its work. Only the leader accepts writes, so a
    /// successful write identifies the leader, and a failed one makes the leader unknown.
    pub(crate) fn on_work_finished(&mut self, index: usize, succeeded: bool) {
        let Upstream { traffic, dispatcher, .. } = &self.upstreams[index];
        let leader = succeeded.then(|| dispatcher.endpoint());
        // The comparison saves a clone for each batch.
        if *traffic == TrafficClass::Writes && self.leader.as_ref() != leader {
            self.leader = leader.cloned();
        }
    }

    /// Takes the next work item from the gate. Returns it with the index of the idle connection on
    /// which the caller must start it.
    pub(crate) fn next_work(&mut self, gate: &mut Gate) -> Option<(usize, WorkItem)> {
        let gate_work = self.next_work_for_user(UserId::GATE, gate);
        if gate_work.is_some() {
            return gate_work;
        }
        // The logged-in users take turns, so that a busy one can't starve the others.
        for user in gate.users_with_unsent_batches(self.last_served) {
            let user_work = self.next_work_for_user(user, gate);
            if user_work.is_some() {
                self.last_served = user;
                return user_work;
            }
        }
        None
    }

    /// Like [`UpstreamPool::next_work`], for one user. Also gives the connection that user's credentials.
    fn next_work_for_user(&mut self, user: UserId, gate: &mut Gate) -> Option<(usize, WorkItem)> {
        for traffic in [TrafficClass::Writes, TrafficClass::Reads] {
            let load = self.user_load(traffic, user, gate.user_auth(user));
            let Some(index) = load.idle_index else { continue };
            let work = match traffic {
                // The gate holds a small batch back while another one of its kind is in flight. So
                // a few clients share a log entry, while the full batches of many clients are sent
                // immediately.
                TrafficClass::Writes => gate.poll_write(user, |batch| load.in_flight(batch)),
                TrafficClass::Reads => load.poll_read(user, gate),
            };
            let Some(work) = work else { continue };
            assert_eq!(
                work.user(),
                user,
                "work must never be sent with another user's credentials"
            );
            let index = self.choose_writer(&work, traffic, &load, gate).unwrap_or(index);
            let upstream = &mut self.upstreams[index];
            upstream.set_auth(gate.user_auth(user));
            if traffic == TrafficClass::Writes
                && let Some(leader) = &self.leader
            {
                upstream.dispatcher.prefer_endpoint(leader);
            }
            return Some((index, work));
        }
        None
    }

    /// The idle connection that suits a write batch, if any does. Opening a session takes a commit
    /// of its own, which is slow in an overload. So bulk and slow batches open spare sessions for
    /// light batches.
    fn choose_writer(
        &self,
        work: &WorkItem,
        traffic: TrafficClass,
        load: &UserLoad,
        gate: &Gate,
    ) -> Option<usize> {
        let (WorkItem::Batch(batch), TrafficClass::Writes) = (work, traffic) else { return None };
        let (now, user) = (gate.now(), work.user());
        let auth = gate.user_auth(user);
        let writers = self.connections(traffic, user);
        let max_spare_count = writers.clone().count() / 4;
        let idle = writers.filter(|(_, upstream)| upstream.is_idle());
        let mut ready = idle.clone().filter(|(_, upstream)| {
            upstream.has_session(now) && (user == UserId::GATE || upstream.has_auth(auth))
        });
        let opens_session = batch.weight() != BatchWeight::Light
            && batch.session_seq.is_none()
            && ready.clone().count() <= max_spare_count.min(load.busy_count + 1);
        let unopened = idle.filter(|(_, upstream)| opens_session && !upstream.has_session(now));
        let unopened = unopened.min_by_key(|(_, it)| (!it.has_auth(auth), it.last_used));
        unopened.or_else(|| ready.next()).map(|(index, _)| index)
    }

    /// The connections of a traffic class that a user may take, with their indexes.
    fn connections(
        &self,
        traffic: TrafficClass,
        user: UserId,
    ) -> impl Iterator<Item = (usize, &Upstream<T>)> + Clone {
        let is_gate_user = user == UserId::GATE;
        let indexes =
            if is_gate_user { 0..DEDICATED_UPSTREAMS } else { DEDICATED_UPSTREAMS..UPSTREAM_COUNT };
        let upstreams = indexes.map(|index| (index, &self.upstreams[index]));
        upstreams.filter(move |(_, upstream)| upstream.traffic == traffic)
    }

    /// Computes the load on the connections of this traffic class for a user whose credentials are
    /// `auth`.
    fn user_load(&self, traffic: TrafficClass, user: UserId, auth: &ClientAuth) -> UserLoad {
        let is_gate_user = user == UserId::GATE;
        let indexes = self.connections(traffic, user).map(|(index, _)| index);
        let serves_user = |upstream: &Upstream<T>| is_gate_user || upstream.has_auth(auth);

        // A connection that acts as this user already is preferred, since `None` sorts first. Otherwise
        // the one that has been idle for longest is taken.
        let rank = |index: &usize| {
            let upstream = &self.upstreams[*index];
            if serves_user(upstream) { None } else { Some(upstream.last_used) }
        };
        let idle_indexes = indexes.clone().filter(|index| self.upstreams[*index].is_idle());
        let pool_size = indexes.clone().count();
        let is_pool_busy = !is_gate_user && 2 * idle_indexes.clone().count() < pool_size;
        let batches = indexes.clone().filter_map(|index| self.upstreams[index].batch());
        let may_take_long = |batch: &&Batch| match traffic {
            TrafficClass::Writes => batch.weight() != BatchWeight::Light,
            TrafficClass::Reads => batch.calls.express.is_none(),
        };
        let has_room_for_bulk = 4 * batches.filter(may_take_long).count() < 3 * pool_size;
        let idle_index = idle_indexes.min_by_key(rank);

        let mut load = UserLoad {
            idle_index,
            busy_count: 0,
            batch_counts: [0; 6],
            is_pool_busy,
            has_room_for_bulk,
            has_express_read: false,
        };
        for upstream in indexes.map(|index| &self.upstreams[index]) {
            if upstream.is_idle() || !serves_user(upstream) {
                continue;
            }
            load.busy_count += 1;
            if let Some(batch) = upstream.batch() {
                load.batch_counts[class_index(batch)] += 1;
                load.has_express_read |= batch.calls.express.is_some();
            }
        }
        load
    }

    /// Closes the sockets of the shared connections that no user has needed for some time.
    pub(crate) fn close_idle(&mut self, now: Time) {
        for upstream in &mut self.upstreams[DEDICATED_UPSTREAMS..] {
            if upstream.is_idle() && now.since(upstream.last_used) >= IDLE_TIMEOUT {
                upstream.disconnect();
            }
        }
    }
}
