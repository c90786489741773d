//! The header of each answer: cluster, member, revision and term.
//!
//! Patroni refuses a gate that tells a lower term than any gate has told before. So a term is never
//! taken from memory: it is that of a write or a linearizable read for this answer, or it is left out.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::api::Call;
use super::messages::ResponseHeader;

/// How long the gate asks for the term. That is enough to pass over one silent node.
const MAX_CONFIRMATION_TIME: Duration = Duration::from_millis(1200);

/// In place of a term: the header leaves it out.
pub(super) const NO_TERM: u64 = 0;

/// What the gate knows of terms.
#[derive(Default)]
pub(super) struct Terms {
    /// The highest term that was told, and of which cluster.
    highest: AtomicU64,
    cluster_id: AtomicU64,
    /// When the gate last began to ask for the term, and the result.
    confirmed: Mutex<Option<(Instant, Option<u64>)>>,
}

impl Terms {
    /// The term to tell. A repeated change is answered with the entry that made it, perhaps in an earlier
    /// term than other answers have had.
    fn monotonic(&self, cluster_id: u64, term: u64) -> u64 {
        // A cluster that was restored or begun anew counts its terms from the start.
        if self.cluster_id.load(Ordering::Acquire) != cluster_id {
            self.highest.store(NO_TERM, Ordering::Release);
            self.cluster_id.store(cluster_id, Ordering::Release);
        }
        // The term rarely rises, and a load doesn't contend with the other threads.
        let highest = self.highest.load(Ordering::Acquire);
        if highest >= term {
            return highest;
        }
        let before = self.highest.fetch_max(term, Ordering::AcqRel);
        before.max(term)
    }
}

impl Call {
    /// The header of an answer as of this revision, which a leader of this term has confirmed. With
    /// [`NO_TERM`] it has none.
    #[allow(clippy::unnecessary_wraps, reason = "it is the type of the field")]
    pub(super) fn header(&self, revision: i64, term: u64) -> Option<ResponseHeader> {
        let api = &self.api;
        let cluster_id = api.cluster.id();
        let raft_term =
            if term == NO_TERM { NO_TERM } else { api.terms.monotonic(cluster_id, term) };
        let member_id = api.members.own_id(&self.reached);
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term })
    }

    /// The present term, for an answer that has neither written nor read; `None` if no leader confirms
    /// one. All calls that wait meanwhile share the next request to the cluster.
    pub(super) async fn confirmed_term(&self) -> Option<u64> {
        let needed = Instant::now();
        let confirm = async {
            let mut confirmed = self.api.terms.confirmed.lock().await;
            // An answer serves this call only if its request began after the call.
            if confirmed.is_none_or(|(began, _)| began <= needed) {
                let began = Instant::now();
                let term = self.ask_for_term().await;
                *confirmed = Some((began, term));
            }
            confirmed.and_then(|(_, term)| term)
        };
        timeout(MAX_CONFIRMATION_TIME, confirm).await.ok().flatten()
    }

    async fn ask_for_term(&self) -> Option<u64> {
        // This is a linearizable read that needs no permission, unlike one of keys.
        let (confirmed, _) = self.known_users(Vec::new()).await.ok()?;
        let status = self.node_status(&self.api.upstreams.own).await.ok()?;
        // Another node may have answered, which lags. And the term of a candidate may never get a leader.
        (status.applied >= confirmed && status.leader.is_some()).then_some(status.term.0)
    }
}
