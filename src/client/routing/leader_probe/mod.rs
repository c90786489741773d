//! Lets a client discover a new leader while its own connection hangs.
//!
//! A dispatcher that gets no response polls its [`LeaderProbe`], which queries the other nodes for
//! the current leader.

mod threaded;

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use raft_model::{NodeId, Term};

pub(crate) use self::threaded::ThreadedLeaderProbe;
use crate::{Endpoint, HandshakeOptions};

/// The bounds of the interval between two probes.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(10);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Within those bounds, interval = time without a leader / this divisor.
const PROBE_INTERVAL_DIVISOR: u32 = 32;

/// Reports the current leader to a [`Dispatcher`](crate::Dispatcher). No method may block.
///
/// Real clients use threads that query the nodes. The simulator reads its simulation state instead.
pub trait LeaderProbe: Debug + Send + Sync + RefUnwindSafe {
    /// Returns the current leader, if known. `unresponsive` is the node from which the client gets
    /// no response.
    fn find_leader(
        self: Arc<Self>,
        unresponsive: &Endpoint,
        handshake: &HandshakeOptions,
    ) -> Option<LeaderInfo>;

    /// Returns the most recently observed leader, regardless of its age. Returns `None` if there is
    /// none, or if its term is `known_term`, which the caller has already seen.
    fn last_seen_leader(&self, known_term: Term) -> Option<LeaderInfo>;

    /// Returns the probe for a client that now connects with `handshake`, and so may trust
    /// different nodes.
    fn for_handshake(self: Arc<Self>, handshake: &HandshakeOptions) -> Arc<dyn LeaderProbe>;
}

/// A leader observed by a [`LeaderProbe`].
#[derive(Clone, Debug)]
pub struct LeaderInfo {
    pub(crate) term: Term,
    pub(crate) id: NodeId,
    pub(crate) endpoint: Endpoint,
}

impl LeaderInfo {
    /// Describes node `id` as the leader of `term`, reachable at `endpoint`.
    #[must_use]
    pub const fn new(term: Term, id: NodeId, endpoint: Endpoint) -> LeaderInfo {
        LeaderInfo { term, id, endpoint }
    }

    /// The leader's term.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// The endpoint at which clients reach the leader.
    #[must_use]
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }
}

/// The delay before the next probe. It grows in proportion to the time without a leader, so it adds
/// little to any election timeout, and a long outage causes few probes.
pub(crate) fn probe_interval(leaderless_for: Duration) -> Duration {
    (leaderless_for / PROBE_INTERVAL_DIVISOR).clamp(MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL)
}
