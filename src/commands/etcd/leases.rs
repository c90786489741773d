//! Read-only queries about etcd leases. A lease is stored as a client session whose name encodes
//! the lease id, so the gate grants, renews and revokes it with the ordinary session commands.

use bytes::Bytes;
use raft_model::LogTime;
use raft_state::kv::{Expiry, LEASE_PREFIX, State};

use super::error::EtcdError;
use super::executor::{ReadLimits, ReadOutcome, finish_read};
use super::range::Budget;
use super::{EtcdResponse, Lease, LeaseQuery, Request, attached_lease_id, lease_session_name};

/// The memory cost of one lease id: its slot in a growing vector plus its encoding.
const MEMORY_BYTES_PER_ID: usize = 32;

/// Looks up one lease, or lists all lease ids. If `owner` is set, only that user's leases are
/// listed.
#[must_use]
pub fn read_leases(
    (state, now): (&State, LogTime),
    request: &Request,
    owner: Option<&str>,
    limits: ReadLimits,
) -> ReadOutcome {
    let mut budget = limits.budget();
    let response = match &request.lease {
        Some(query) => find_lease(state, now, query, &mut budget)
            .map(|lease| EtcdResponse { lease: Some(lease), ..EtcdResponse::default() }),
        None => list_lease_ids(state, owner, &mut budget)
            .map(|leases| EtcdResponse { leases, ..EtcdResponse::default() }),
    };
    finish_read((response, budget), state, limits)
}

fn find_lease(
    state: &State,
    now: LogTime,
    query: &LeaseQuery,
    budget: &mut Budget,
) -> Result<Lease, EtcdError> {
    let session_name = lease_session_name(query.id);
    let max_seconds = state.max_lease_timeout().as_secs();
    let mut lease =
        Lease { log_time: now.0, max_ttl_seconds: max_seconds.cast_signed(), ..Lease::default() };
    let Some(session) = state.session(&session_name).filter(|session| !session.is_closed()) else {
        // An unset `opened_at` signals to the gate that the lease doesn't exist.
        return Ok(lease);
    };
    let timeout = state.effective_timeout(&session_name, &session);
    lease.opened_at = Some(session.opened_at.0);
    lease.timeout_nanos = timeout.as_nanos() as u64;
    let expires_at = session.active_at + timeout;
    lease.remaining_nanos = expires_at.0.saturating_sub(now.0);
    if query.keys {
        for key in state.session_keys(&session_name) {
            budget.charge(1, key.len())?;
            budget.reserve(2 * (size_of::<Bytes>() + key.len()))?;
            lease.keys.push(Bytes::copy_from_slice(key));
        }
    }
    Ok(lease)
}

fn list_lease_ids(
    state: &State,
    owner: Option<&str>,
    budget: &mut Budget,
) -> Result<Vec<i64>, EtcdError> {
    let mut ids = Vec::new();
    let sessions = state.sessions.states_after(LEASE_PREFIX);
    for (name, session) in sessions.take_while(|(name, _)| name.starts_with(LEASE_PREFIX)) {
        budget.charge_steps(1)?;
        let id = attached_lease_id(Expiry::WithSession(name));
        let is_visible = owner.is_none() || owner == state.session_owner(name);
        // Another client may have opened a session whose name has this prefix but is not a lease
        // id.
        let is_lease = id != 0;
        if is_lease && is_visible && !session.is_closed() {
            budget.reserve(MEMORY_BYTES_PER_ID)?;
            ids.push(id);
        }
    }
    Ok(ids)
}
