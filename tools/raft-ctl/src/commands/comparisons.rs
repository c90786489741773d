//! Keeps `cas` and `txn` from taking a Redis collection for an empty value.
//!
//! A leader rejects such a write too, unless it runs 0.13. Checking first also names the type, and
//! covers `--dry-run`.

use raft_client::SequenceOutcome;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;

use super::get;

/// Fails if one of `keys` holds a collection.
pub(super) fn reject_collections(keys: &[&[u8]], context: &Context) -> Result<(), CliError> {
    let mut context = context.clone();
    context.global.consistency = None;
    for key in keys {
        let Some(collection) = get::read_typed(key, &context)?.collection else { continue };
        if is_retry(&context)? {
            break;
        }
        let (key, kind) = (output::quote_short(key), collection.kind.name());
        let message = format!("{key} is a Redis {kind}, which has no value to compare");
        return Err(CliError::new(ErrorCode::WrongType, message).hint(
            "compare its version instead, which `raft-ctl get --json` shows; nothing was changed",
        ));
    }
    Ok(())
}

/// Whether `--seq` names a request that the session may have seen. The cluster then has the answer.
fn is_retry(context: &Context) -> Result<bool, CliError> {
    let (Some(name), Some(seq)) = (&context.global.client_id, context.global.seq) else {
        return Ok(false);
    };
    let outcome = context.request(|client| client.outcome(name.as_bytes(), seq))?.answer;
    // An unknown session is also `Forgotten`, and the first request opens it.
    Ok(match outcome {
        SequenceOutcome::NotDone => false,
        SequenceOutcome::Forgotten => seq > 1,
        SequenceOutcome::Done(_) | SequenceOutcome::Refused(_) => true,
    })
}
