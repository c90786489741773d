//! How a client learns of a new leader while its own connection hangs.
//!
//! A dispatcher that gets no answer *looks*: it asks its [`LeaderProbe`] who leads. The lookout finds that out
//! from the other nodes.

mod threaded;

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use raft_model::{NodeId, Term};

pub(super) use self::threaded::ThreadedLeaderProbe;
use super::{Endpoint, HandshakeOptions};

/// The bounds of the pause between two looks.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(10);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Between these bounds, the pause is the time without a leader divided by this.
const PROBE_INTERVAL_DIVISOR: u32 = 32;

/// Tells a [`Dispatcher`](super::Dispatcher) who leads. No method may block.
///
/// Programs use threads that ask the nodes. The simulator answers from its world.
pub trait LeaderProbe: Debug + Send + Sync + RefUnwindSafe {
    /// The present leader, if it is known. The client gets no answer from the node at `unresponsive`.
    fn find_leader(
        self: Arc<Self>,
        unresponsive: &Endpoint,
        handshake: &HandshakeOptions,
    ) -> Option<LeaderInfo>;

    /// The latest leader that was seen, however long ago. `None` if there is none, or if it is that of the
    /// term `known_term`, which the caller has seen already.
    fn last_seen_leader(&self, known_term: Term) -> Option<LeaderInfo>;

    /// The lookout for a client that now connects with this greeting, and so may trust other nodes.
    fn for_handshake(self: Arc<Self>, handshake: &HandshakeOptions) -> Arc<dyn LeaderProbe>;
}

/// A leader that a [`LeaderProbe`] has seen.
#[derive(Clone, Debug)]
pub struct LeaderInfo {
    pub(super) term: Term,
    pub(super) id: NodeId,
    pub(super) endpoint: Endpoint,
}

impl LeaderInfo {
    /// The node `id` leads in this term, and clients reach it at this endpoint.
    #[must_use]
    pub const fn new(term: Term, id: NodeId, endpoint: Endpoint) -> LeaderInfo {
        LeaderInfo { term, id, endpoint }
    }

    /// The term in which it leads.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// Where clients reach it.
    #[must_use]
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }
}

/// The pause before the next look, after a leader has been missing for this long. It grows in
/// proportion, so it adds little to any election timeout, and a long outage costs little work.
pub(super) fn probe_interval(leaderless_for: Duration) -> Duration {
    (leaderless_for / PROBE_INTERVAL_DIVISOR).clamp(MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL)
}
