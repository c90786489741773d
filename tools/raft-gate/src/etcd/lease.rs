//! Requests about leases. A lease is a session of the store: its keys are deleted when it ends.

use std::time::Duration;

use super::fields::Long;
use super::kv::Answered;
use super::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRequest,
    LeaseRevokeResponse, LeaseTimeToLiveResponse,
};
use super::problem::{LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TOO_LONG, TIMED_OUT};
use super::store::Store;

/// The shortest and the longest lease of etcd, in seconds.
const LEAST: i64 = 2;
const MAX_TTL_SECONDS: i64 = 9_000_000_000;

/// The longest time for which the store may keep a session.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(366 * 24 * 3600);

pub(super) fn grant(
    store: &mut Store<'_>,
    request: &LeaseGrantRequest,
) -> Answered<LeaseGrantResponse> {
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
    let done = store.grant(id, time)?.ok_or(LEASE_EXISTS)?;
    Ok((done.id, LeaseGrantResponse { header: None, id, ttl: seconds(done.answer) }))
}

pub(super) fn keep_alive(
    store: &mut Store<'_>,
    request: &LeaseRequest,
) -> Answered<LeaseKeepAliveResponse> {
    // Without a time, the client knows that the lease has ended.
    let (entry, ttl) = match store.keep(request.id)? {
        Some(done) => (done.id, seconds(done.answer)),
        None => (store.now()?, Long(0)),
    };
    Ok((entry, LeaseKeepAliveResponse { header: None, id: request.id, ttl }))
}

pub(super) fn revoke(
    store: &mut Store<'_>,
    request: &LeaseRequest,
) -> Answered<LeaseRevokeResponse> {
    if !store.revoke(request.id)? {
        return Err(LEASE_NOT_FOUND);
    }
    // Another error would say that nothing was done.
    Ok((store.now().map_err(|_| TIMED_OUT)?, LeaseRevokeResponse::default()))
}

pub(super) fn time_to_live(
    store: &mut Store<'_>,
    request: &LeaseRequest,
) -> Answered<LeaseTimeToLiveResponse> {
    let (entry, lease) = store.lease(request.id)?;
    let absent = LeaseTimeToLiveResponse { id: request.id, ttl: Long(-1), ..Default::default() };
    let Some(lease) = lease else { return Ok((entry, absent)) };
    let response = LeaseTimeToLiveResponse {
        ttl: seconds(lease.left),
        granted_ttl: seconds(lease.granted),
        keys: if request.keys { lease.keys } else { Vec::new() },
        ..absent
    };
    Ok((entry, response))
}

fn seconds(time: Duration) -> Long {
    Long::of(time.as_secs())
}
