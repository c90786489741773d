//! Checks the arguments of calls. A node rejects the same mistakes, but can only name the offset of
//! a bad field. Programs act on the code of a rejection, so each check gives the node's code.

use std::time::Duration;

use raft_state::kv::{
    Command, ExpiryPolicy, MAX_KEY_BYTES, MAX_KEYS, MAX_TIME_TO_LIVE, Operation, Query, Scan,
    Settings,
};
use raft_wire::{Consistency, RejectionCode};

use crate::{ClientError, ClientRequest};

pub(crate) fn check_operation(operation: &Operation<'_>) -> Result<(), ClientError> {
    check_operation_fields(operation).or_else(|error| {
        // The limit of the whole request takes precedence.
        ClientRequest::command(&Command::Change { session: None, operation: *operation })?;
        Err(error)
    })
}

pub(crate) fn check_query(query: &Query<'_>) -> Result<(), ClientError> {
    check_query_fields(query).or_else(|error| {
        // The limit of the whole request takes precedence.
        ClientRequest::query(query, Consistency::Linearizable)?;
        Err(error)
    })
}

fn check_operation_fields(operation: &Operation<'_>) -> Result<(), ClientError> {
    check_key(operation.key(), RejectionCode::TooLarge)?;
    let Some(ExpiryPolicy::TimeToLive(ttl)) = operation.expiry_policy() else { return Ok(()) };
    require(!ttl.is_zero() && ttl <= MAX_TIME_TO_LIVE, || {
        let days = MAX_TIME_TO_LIVE.as_secs() / (24 * 3600);
        format!("a TTL must be above zero and at most {days} days, not {ttl:?}")
    })
}

fn check_query_fields(query: &Query<'_>) -> Result<(), ClientError> {
    match query {
        Query::Get { keys } => {
            require((1..=MAX_KEYS as usize).contains(&keys.len()), || {
                format!("a get takes 1 to {MAX_KEYS} keys, not {}", keys.len())
            })?;
            keys.iter().try_for_each(|key| check_key(key, RejectionCode::BadRequest))
        }
        Query::Lifetime { key } => check_key(key, RejectionCode::BadRequest),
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

/// A node's code for a key that is too long depends on whether the request is a write or a read.
fn check_key(key: &[u8], code_if_too_long: RejectionCode) -> Result<(), ClientError> {
    let code = match key.len() {
        0 => RejectionCode::BadRequest,
        len if len > MAX_KEY_BYTES as usize => code_if_too_long,
        _ => return Ok(()),
    };
    let text =
        format!("a key must have 1 to {MAX_KEY_BYTES} bytes, and this one has {}", key.len());
    Err(ClientError::rejected_locally(code, text))
}

fn require(is_valid: bool, explain: impl FnOnce() -> String) -> Result<(), ClientError> {
    if is_valid { Ok(()) } else { Err(ClientError::invalid_request(explain())) }
}
