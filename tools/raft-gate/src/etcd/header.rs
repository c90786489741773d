//! Builds the etcd response header: cluster id, member id, revision and term.
//!
//! Patroni (a PostgreSQL failover manager) rejects a gate that reports a lower term than any gate
//! has reported before. So the term never comes from a cache: it is that of a write or a
//! linearizable read made for this response, or it is omitted. Only a stale read reports the term
//! of its data, so that Patroni rejects data from before a term that it has seen.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft_model::Index;
use raft_wire::Consistency;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::api::CallContext;
use super::messages::ResponseHeader;

/// The timeout for fetching the term. It is long enough to skip one unresponsive node.
const TERM_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(1200);

/// The value that omits the term from a header.
pub(super) const NO_TERM: u64 = 0;

/// The log index that a revision stands for.
pub(super) fn revision_to_index(revision: i64) -> Index {
    Index(revision.try_into().unwrap_or(0))
}

/// Tracks the Raft terms that the gate reports to clients.
#[derive(Default)]
pub(super) struct TermTracker {
    /// The highest term reported so far, and the cluster that it belongs to.
    max_term: AtomicU64,
    cluster_id: AtomicU64,
    /// The start time and the result of the latest request for the term.
    last_confirmation: Mutex<Option<(Instant, Option<u64>)>>,
}

impl TermTracker {
    /// Returns the term to report, which never decreases. The response to a retried write refers to
    /// the original entry, whose term may be lower than that of other responses.
    fn monotonic_term(&self, cluster_id: u64, term: u64) -> u64 {
        // A cluster that was restored or recreated restarts its terms.
        if self.cluster_id.load(Ordering::Acquire) != cluster_id {
            self.max_term.store(NO_TERM, Ordering::Release);
            self.cluster_id.store(cluster_id, Ordering::Release);
        }
        // The term rarely rises, and a load doesn't contend with the other threads.
        let max_term = self.max_term.load(Ordering::Acquire);
        if max_term >= term {
            return max_term;
        }
        let previous = self.max_term.fetch_max(term, Ordering::AcqRel);
        previous.max(term)
    }
}

impl CallContext {
    /// Builds the header of a response at `revision`, confirmed by a leader of `term`. [`NO_TERM`]
    /// omits the term. From now on, no stale read goes back behind `revision`.
    #[allow(
        clippy::unnecessary_wraps,
        reason = "the `header` fields of the messages have this type"
    )]
    pub(super) fn header(&self, revision: i64, term: u64) -> Option<ResponseHeader> {
        let api = &self.api;
        api.cluster.served_index.raise(revision_to_index(revision));
        let cluster_id = api.cluster.id();
        let raft_term =
            if term == NO_TERM { NO_TERM } else { api.terms.monotonic_term(cluster_id, term) };
        let member_id = api.members.local_id(&self.gate_addrs);
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term })
    }

    /// Returns the current term, for a response that involved neither a write nor a read, or `None`
    /// if no leader confirms it. All calls that are waiting share the next request to the cluster.
    pub(super) async fn confirmed_term(&self) -> Option<u64> {
        let requested_at = Instant::now();
        let confirm = async {
            let mut last_confirmation = self.api.terms.last_confirmation.lock().await;
            // A result is valid for this call only if its request started after the call did.
            if last_confirmation.is_none_or(|(started_at, _)| started_at <= requested_at) {
                let started_at = Instant::now();
                let term = self.fetch_term().await;
                *last_confirmation = Some((started_at, term));
            }
            last_confirmation.and_then(|(_, term)| term)
        };
        timeout(TERM_CONFIRMATION_TIMEOUT, confirm).await.ok().flatten()
    }

    async fn fetch_term(&self) -> Option<u64> {
        // Unlike a read of keys, this linearizable read needs no permission.
        let (read_index, _) = self.query_users(Vec::new(), Consistency::Linearizable).await.ok()?;
        let status = self.node_status(&self.api.upstreams.gate_user.client).await.ok()?;
        // The status may come from a different node that is lagging. Also, a candidate's term may
        // never get a leader.
        (status.applied >= read_index && status.leader.is_some()).then_some(status.term.0)
    }
}
