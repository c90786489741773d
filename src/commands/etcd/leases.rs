//! Queries about etcd's leases. A lease is a session with a special name, so the gate grants, renews and revokes
//! it with the ordinary commands of sessions; only the reads are here.

use bytes::Bytes;
use raft_model::LogTime;
use raft_state::kv::{KeyEnd, LEASE_PREFIX, State};

use super::executor::{ReadLimits, ReadOutcome, outcome_of};
use super::problem::Problem;
use super::range::Budget;
use super::{Answer, Lease, LeaseQuery, Request, lease_of, session_name};

/// What the id of a lease takes in a growing vector, and encoded.
const ID_MEMORY_BYTES: usize = 32;

/// Answers a query for one lease, or for the ids of all. With an `owner`, the list has only that user's leases.
#[must_use]
pub fn read_leases(
    (state, now): (&State, LogTime),
    request: &Request,
    owner: Option<&str>,
    limits: ReadLimits,
) -> ReadOutcome {
    let mut budget = limits.budget();
    let answer = match &request.lease {
        Some(query) => lease(state, now, query, &mut budget)
            .map(|lease| Answer { lease: Some(lease), ..Answer::default() }),
        None => ids(state, owner, &mut budget).map(|leases| Answer { leases, ..Answer::default() }),
    };
    outcome_of((answer, budget), state, limits)
}

fn lease(
    state: &State,
    now: LogTime,
    query: &LeaseQuery,
    budget: &mut Budget,
) -> Result<Lease, Problem> {
    let name = session_name(query.id);
    let max_seconds = state.max_lease_timeout().as_secs();
    let mut lease =
        Lease { log_time: now.0, max_seconds: max_seconds.cast_signed(), ..Lease::default() };
    let Some(session) = state.session(&name).filter(|session| !session.is_closed()) else {
        // The missing `opened_at` tells the gate that there is no such lease.
        return Ok(lease);
    };
    let timeout = state.timeout_of(&name, &session);
    lease.opened_at = Some(session.opened_at.0);
    lease.timeout_nanos = timeout.as_nanos() as u64;
    let expires_at = session.active_at + timeout;
    lease.left_nanos = expires_at.0.saturating_sub(now.0);
    if query.keys {
        for key in state.session_keys(&name) {
            budget.spend(1, key.len())?;
            budget.reserve(2 * (size_of::<Bytes>() + key.len()))?;
            lease.keys.push(Bytes::copy_from_slice(key));
        }
    }
    Ok(lease)
}

fn ids(state: &State, owner: Option<&str>, budget: &mut Budget) -> Result<Vec<i64>, Problem> {
    let mut ids = Vec::new();
    let sessions = state.sessions.states_after(LEASE_PREFIX);
    for (name, session) in sessions.take_while(|(name, _)| name.starts_with(LEASE_PREFIX)) {
        budget.spend_steps(1)?;
        let id = lease_of(KeyEnd::WithSession(name));
        let is_shown = owner.is_none() || owner == state.session_owner(name);
        // Another client may have opened a session with this prefix whose name is no lease id.
        let is_lease = id != 0;
        if is_lease && is_shown && !session.is_closed() {
            budget.reserve(ID_MEMORY_BYTES)?;
            ids.push(id);
        }
    }
    Ok(ids)
}
