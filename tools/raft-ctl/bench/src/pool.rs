//! The connections of one worker. They are opened before a run starts, so that their handshakes
//! count neither as latency nor as silence of the cluster.

use std::io;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};
use raft_client::{HandshakeOptions, ReplyReader};
use raft_model::{LogTime, StartNumber};
use raft_wire::ReplyBody;
use rustix::io::Errno;

use super::cluster::TargetCluster;
use super::connection::BenchConnection;
use super::plan::BenchPlan;
use super::session::BenchSession;
use super::shared::ConnectionLimit;
use super::targets::TargetSelector;

/// How many handshakes all workers may have under way. A node closes those beyond 256.
const MAX_HANDSHAKES: usize = 128;

/// After this many failures in a row, a connection isn't merely waiting for the node to notice that
/// those of the previous run have closed.
pub(super) const MAX_FAILURES_AT_LIMIT: u32 = 10;

const POLL_TIMEOUT: Duration = Duration::from_millis(10);

pub(super) enum ConnectError {
    Limit(ConnectionLimit),
    /// This process lacks a resource, such as file descriptors.
    Local(io::Error),
}

pub(super) struct ConnectionPool<'a> {
    plan: &'a BenchPlan,
    cluster: &'a TargetCluster,
    handshake: HandshakeOptions,
    pub(super) targets: TargetSelector<'a>,
    pub(super) connections: Vec<BenchConnection>,
    pub(super) poll: Poll,
}

impl<'a> ConnectionPool<'a> {
    /// Creates a worker's share of the connections, without opening them.
    pub(super) fn new(
        worker_id: u16,
        plan: &'a BenchPlan,
        cluster: &'a TargetCluster,
        session_opened_at: Option<LogTime>,
    ) -> io::Result<ConnectionPool<'a>> {
        let count = plan.client_count / plan.thread_count
            + u16::from(worker_id < plan.client_count % plan.thread_count);
        let new_connection = |index| {
            let session = session_opened_at.map(|opened_at| BenchSession::new(opened_at, plan));
            BenchConnection::new(Token(index), plan.pipeline_depth, session)
        };
        Ok(ConnectionPool {
            plan,
            cluster,
            handshake: HandshakeOptions::new(None, StartNumber(rand::random()))
                .with_auth(&cluster.auth),
            targets: TargetSelector::new(cluster, plan.routing()),
            connections: (0..usize::from(count)).map(new_connection).collect(),
            poll: Poll::new()?,
        })
    }

    /// The closed connections that may be opened now.
    pub(super) fn due_connections(&self, now: Instant) -> Vec<usize> {
        let opening_count = self.connections.iter().filter(|it| it.is_opening()).count();
        let room =
            (MAX_HANDSHAKES / usize::from(self.plan.thread_count)).saturating_sub(opening_count);
        // Those that keep failing must not take the turns of the others.
        let mut due = Vec::from_iter((0..self.connections.len()).filter(|index| {
            !self.connections[*index].is_open() && self.connections[*index].is_backoff_over(now)
        }));
        due.sort_by_key(|index| self.connections[*index].failure_count);
        due.truncate(room);
        due
    }

    pub(super) fn connect(&mut self, index: usize) -> io::Result<()> {
        let (target, registry) = (self.targets.next_target()?, self.poll.registry());
        self.connections[index].connect(target, &self.handshake, registry, self.plan.timeout)
    }

    /// The node that has no room for this connection. A node is also busy for other reasons, so its
    /// health must confirm that.
    pub(super) fn connection_limit(&self, index: usize) -> Option<ConnectionLimit> {
        let limit = self.connections[index].suspected_limit()?;
        self.cluster.observer.view().is_at_connection_limit(limit.node).then_some(limit)
    }

    /// Opens all connections. Those that keep failing are left to the run, which counts their errors.
    pub(super) fn open_all(&mut self, should_stop: impl Fn() -> bool) -> Result<(), ConnectError> {
        let is_awaited = |it: &BenchConnection| {
            !it.is_ready()
                && (it.failure_count < MAX_FAILURES_AT_LIMIT || it.suspected_limit().is_some())
        };
        let mut events = Events::with_capacity(MAX_HANDSHAKES);
        let mut progress_at = Instant::now();
        while self.connections.iter().any(is_awaited)
            && progress_at.elapsed() < self.plan.timeout
            && !should_stop()
        {
            self.targets.refresh();
            for index in self.due_connections(Instant::now()) {
                self.start_opening(index)?;
            }
            match self.poll.poll(&mut events, Some(POLL_TIMEOUT)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result.map_err(ConnectError::Local)?,
            }
            for index in events.iter().map(|event| event.token().0) {
                if self.continue_opening(index)? {
                    progress_at = Instant::now();
                }
            }
        }
        Ok(())
    }

    fn start_opening(&mut self, index: usize) -> Result<(), ConnectError> {
        match self.connect(index) {
            Ok(()) => self.connections[index].probe(self.plan.timeout),
            Err(error)
                if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) =>
            {
                return Err(ConnectError::Local(error));
            }
            Err(_) => self.on_failure(index)?,
        }
        Ok(())
    }

    /// Returns whether the connection has become ready.
    fn continue_opening(&mut self, index: usize) -> Result<bool, ConnectError> {
        let connection = &mut self.connections[index];
        if !connection.is_open() {
            return Ok(false);
        }
        match connection.read_reply(&mut ReplyReader::new(false)) {
            Ok(Some((_, ReplyBody::Done { .. } | ReplyBody::Answer { .. }))) => return Ok(true),
            Ok(None) if connection.flush().is_ok() => return Ok(false),
            Ok(Some((_, ReplyBody::Refused { leader: Some(leader), .. }))) => {
                self.targets.on_leader_hint(&leader)
            }
            _ => {}
        }
        self.on_failure(index).map(|()| false)
    }

    fn on_failure(&mut self, index: usize) -> Result<(), ConnectError> {
        let connection = &mut self.connections[index];
        connection.close();
        connection.failure_count += 1;
        self.connection_limit(index).map_or(Ok(()), |limit| Err(ConnectError::Limit(limit)))
    }
}
