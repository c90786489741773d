//! Checks the arguments of calls. A node rejects the same mistakes, but can only name the offset of
//! a bad field.

use std::time::Duration;

use raft_state::kv::{
    ExpiryPolicy, MAX_KEY_BYTES, MAX_KEYS, MAX_TIME_TO_LIVE, Operation, Query, Scan, Settings,
};

use crate::ClientError;

pub(crate) fn check_operation(operation: &Operation<'_>) -> Result<(), ClientError> {
    check_key(operation.key())?;
    let Some(ExpiryPolicy::TimeToLive(ttl)) = operation.expiry_policy() else { return Ok(()) };
    require(!ttl.is_zero() && ttl <= MAX_TIME_TO_LIVE, || {
        let days = MAX_TIME_TO_LIVE.as_secs() / (24 * 3600);
        format!("a TTL must be above zero and at most {days} days, not {ttl:?}")
    })
}

pub(crate) fn check_query(query: &Query<'_>) -> Result<(), ClientError> {
    match query {
        Query::Get { keys } => {
            require((1..=MAX_KEYS as usize).contains(&keys.len()), || {
                format!("a get takes 1 to {MAX_KEYS} keys, not {}", keys.len())
            })?;
            keys.iter().try_for_each(|key| check_key(key))
        }
        Query::Lifetime { key } => check_key(key),
        Query::Scan(scan) => check_scan(scan),
        _ => Ok(()),
    }
}

pub(crate) fn check_scan(scan: &Scan<'_>) -> Result<(), ClientError> {
    require(scan.limit > 0, || "a scan's limit must be at least 1".to_owned())
}

/// Zero stands for the cluster's timeout. The upper limit depends on the kind of session.
pub(crate) fn check_session_timeout(timeout: Option<Duration>) -> Result<(), ClientError> {
    timeout.filter(|timeout| !timeout.is_zero()).map_or(Ok(()), check_session_ttl)
}

pub(crate) fn check_session_ttl(ttl: Duration) -> Result<(), ClientError> {
    let min = *Settings::SESSION_TIMEOUTS.start();
    require(ttl >= min, || {
        format!("the TTL of a session, lock or ephemeral key must be at least {min:?}, not {ttl:?}")
    })
}

fn check_key(key: &[u8]) -> Result<(), ClientError> {
    require((1..=MAX_KEY_BYTES as usize).contains(&key.len()), || {
        format!("a key must have 1 to {MAX_KEY_BYTES} bytes, and this one has {}", key.len())
    })
}

fn require(is_valid: bool, explain: impl FnOnce() -> String) -> Result<(), ClientError> {
    if is_valid { Ok(()) } else { Err(ClientError::invalid_request(explain())) }
}
