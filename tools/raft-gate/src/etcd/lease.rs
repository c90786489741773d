//! Requests about leases. A lease is a session of the store: its keys are deleted when it ends.

use std::time::Duration;

use raft_node::kv::Inspection;

use super::fields::{Bytes, Long};
use super::kv::Answered;
use super::messages::{LeaseGrantRequest, LeaseRequest, LeaseResponse};
use super::problem::{LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TOO_LONG, Problem, TIMED_OUT};
use super::store::{Store, session_name};

/// The shortest and the longest lease of etcd, in seconds.
const LEAST: i64 = 2;
const MAX_TTL_SECONDS: i64 = 9_000_000_000;

/// The longest time for which the store may keep a session.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(366 * 24 * 3600);

pub(super) fn grant(store: &mut Store<'_>, request: LeaseGrantRequest) -> Answered<LeaseResponse> {
    if request.ttl.0 > MAX_TTL_SECONDS {
        return Err(LEASE_TOO_LONG);
    }
    let time =
        Duration::from_secs(request.ttl.0.max(LEAST).cast_unsigned()).min(MAX_SESSION_TIMEOUT);
    let id = match request.id {
        // The first bit is a sign, and 0 is no lease.
        Long(0) => Long(rand::random_range(1..=i64::MAX)),
        chosen => chosen,
    };
    // The cluster may keep sessions for a shorter time.
    let done = store.client.create_session(&session_name(id), time).map_err(Problem::of_grant)?;
    let done = done.ok_or(LEASE_EXISTS)?;
    Ok((done.id, LeaseResponse { id, ttl: seconds(done.answer), ..LeaseResponse::default() }))
}

pub(super) fn keep_alive(store: &mut Store<'_>, request: LeaseRequest) -> Answered<LeaseResponse> {
    // Without a time, the client knows that the lease has ended.
    let (entry, ttl) = match store.client.renew_session(&session_name(request.id))? {
        Some(done) => (done.id, seconds(done.answer)),
        None => (store.now()?, Long(0)),
    };
    Ok((entry, LeaseResponse { id: request.id, ttl, ..LeaseResponse::default() }))
}

pub(super) fn revoke(store: &mut Store<'_>, request: LeaseRequest) -> Answered<LeaseResponse> {
    if !store.client.end_session(&session_name(request.id))? {
        return Err(LEASE_NOT_FOUND);
    }
    // Another error would say that nothing was done.
    Ok((store.now().map_err(|_| TIMED_OUT)?, LeaseResponse::default()))
}

pub(super) fn time_to_live(
    store: &mut Store<'_>,
    request: LeaseRequest,
) -> Answered<LeaseResponse> {
    let name = session_name(request.id);
    let found = store.client.inspect(&Inspection { ranges: Vec::new(), sessions: vec![&name] })?;
    let mut response = LeaseResponse { id: request.id, ttl: Long(-1), ..LeaseResponse::default() };
    if let Some(session) = found.answer.sessions.into_iter().flatten().next() {
        let left = session.expires_at.0.saturating_sub(found.log_time.0);
        response.ttl = seconds(Duration::from_nanos(left));
        response.granted_ttl = seconds(session.timeout);
        response.keys = session.keys.into_iter().filter(|_| request.keys).map(Bytes).collect();
    }
    Ok((found.answer.id, response))
}

fn seconds(time: Duration) -> Long {
    Long::of(time.as_secs())
}
