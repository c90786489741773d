//! The header of each answer: cluster, member, revision and term.
//!
//! Patroni refuses a gate that tells a lower term than any gate has told before. So a term is never
//! taken from memory: it is that of a write or a linearizable read for this answer, or it is left out.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use raft_node::model::{Index, LogId, Term};

use super::fields::Long;
use super::messages::Header;
use super::pool::Pool;
use crate::cluster::Cluster;

/// How long the gate asks for the term. That is enough to pass over one silent node.
const MAX_CONFIRMATION_TIME: Duration = Duration::from_millis(1200);

/// Makes the headers of answers.
#[derive(Debug)]
pub(super) struct Headers {
    cluster: Arc<Cluster>,
    /// The highest term that was told, and of which cluster.
    told: Mutex<(Long, Term)>,
    /// When the gate last began to ask for the term, and the result.
    confirmed: Mutex<Option<(Instant, Option<Term>)>>,
}

impl Headers {
    pub(super) fn new(cluster: Arc<Cluster>) -> Headers {
        Headers { cluster, told: Mutex::default(), confirmed: Mutex::default() }
    }

    /// The header of an answer as of this entry, which the request has written or read.
    pub(super) fn of(&self, member_id: Long, id: LogId) -> Header {
        let cluster_id = Long::of(self.cluster.id());
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.0 != cluster_id {
            *told = (cluster_id, Term::ZERO);
        }
        told.1 = told.1.max(id.term);
        Header {
            cluster_id,
            member_id,
            revision: Long::of(id.index.0),
            // A repeated change is answered with the entry that made it, perhaps in an earlier term.
            raft_term: Long::of(told.1.0),
        }
    }

    /// The header of an answer that has neither written nor read. It has no term if no leader confirms
    /// one.
    pub(super) fn as_of(&self, member_id: Long, index: Index, pool: &Pool) -> Header {
        match self.confirm_term(pool) {
            Some(term) => self.of(member_id, LogId::new(term, index)),
            None => {
                Header { raft_term: Long(0), ..self.of(member_id, LogId::new(Term::ZERO, index)) }
            }
        }
    }

    /// Asks the cluster for its term. All who wait meanwhile share the next request, so a change costs
    /// about two of them, however many watches report it.
    fn confirm_term(&self, pool: &Pool) -> Option<Term> {
        let needed = Instant::now();
        let mut confirmed = self.confirmed.lock().unwrap_or_else(PoisonError::into_inner);
        if confirmed.is_none_or(|(began, _)| began <= needed) {
            let began = Instant::now();
            let term = pool.within(MAX_CONFIRMATION_TIME, &None, |store| store.term());
            *confirmed = Some((began, term.ok()));
        }
        confirmed.and_then(|(_, term)| term)
    }
}
