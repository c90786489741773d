//! The header of each answer: cluster, member, revision and term.
//!
//! Patroni refuses a gate that tells a lower term than any gate has told before. So a term is never
//! taken from memory: it is that of a write or a linearizable read for this answer, or it is left out.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::api::CallContext;
use super::messages::ResponseHeader;

/// How long the gate asks for the term. That is enough to pass over one silent node.
const TERM_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(1200);

/// In place of a term: the header leaves it out.
pub(super) const NO_TERM: u64 = 0;

/// What the gate knows of terms.
#[derive(Default)]
pub(super) struct TermTracker {
    /// The highest term that was told, and of which cluster.
    max_term: AtomicU64,
    cluster_id: AtomicU64,
    /// When the gate last began to ask for the term, and the result.
    last_confirmation: Mutex<Option<(Instant, Option<u64>)>>,
}

impl TermTracker {
    /// The term to tell. A repeated change is answered with the entry that made it, perhaps in an earlier
    /// term than other answers have had.
    fn monotonic_term(&self, cluster_id: u64, term: u64) -> u64 {
        // A cluster that was restored or begun anew counts its terms from the start.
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
    /// The header of an answer as of this revision, which a leader of this term has confirmed. With
    /// [`NO_TERM`] it has none.
    #[allow(clippy::unnecessary_wraps, reason = "it is the type of the field")]
    pub(super) fn header(&self, revision: i64, term: u64) -> Option<ResponseHeader> {
        let api = &self.api;
        let cluster_id = api.cluster.id();
        let raft_term =
            if term == NO_TERM { NO_TERM } else { api.terms.monotonic_term(cluster_id, term) };
        let member_id = api.members.local_id(&self.gate_addrs);
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term })
    }

    /// The present term, for an answer that has neither written nor read; `None` if no leader confirms
    /// one. All calls that wait meanwhile share the next request to the cluster.
    pub(super) async fn confirmed_term(&self) -> Option<u64> {
        let requested_at = Instant::now();
        let confirm = async {
            let mut last_confirmation = self.api.terms.last_confirmation.lock().await;
            // An answer serves this call only if its request began after the call.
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
        // This is a linearizable read that needs no permission, unlike one of keys.
        let (read_index, _) = self.known_users(Vec::new()).await.ok()?;
        let status = self.node_status(&self.api.upstreams.gate_user).await.ok()?;
        // Another node may have answered, which lags. And the term of a candidate may never get a leader.
        (status.applied >= read_index && status.leader.is_some()).then_some(status.term.0)
    }
}
