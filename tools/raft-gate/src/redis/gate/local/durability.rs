//! `WAIT` and `WAITAOF`. A write is acknowledged only after a majority has synced it, so there is
//! nothing to wait for. The reply counts the guaranteed copies; usually more nodes have the write.

use raft_commands::redis::{ArgError, Args, Reply};

use crate::redis::gate::clients::{Client, Clients};
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::ReplyResult;

/// Executes `WAIT replicas timeout`.
pub(crate) fn handle_wait(client: &Client, args: &mut Args<'_>, env: &Environment) -> ReplyResult {
    args.next_integer()?;
    validate_timeout(args, env)?;
    let replica_count = synced_copy_count(client, env).saturating_sub(1);
    Ok(Reply::count(replica_count))
}

/// Executes `WAITAOF local replicas timeout`.
pub(crate) fn handle_waitaof(
    client: &Client,
    args: &mut Args<'_>,
    env: &Environment,
) -> ReplyResult {
    if !(0..=1).contains(&args.next_integer()?) {
        return Err(ArgError::Other("value is out of range, value must between 0 and 1"));
    }
    if args.next_integer()? < 0 {
        return Err(ArgError::Other("value is out of range, must be positive"));
    }
    validate_timeout(args, env)?;
    let copy_count = synced_copy_count(client, env);
    // One copy counts as the local one, even if the leader isn't among the first to sync.
    let local_count = copy_count.min(1);
    Ok(Reply::Array(vec![Reply::count(local_count), Reply::count(copy_count - local_count)]))
}

/// The number of nodes that are guaranteed to have the client's last write.
fn synced_copy_count(client: &Client, env: &Environment) -> usize {
    if client.has_unknown_outcome { 0 } else { env.quorum_size().unwrap_or(0) }
}

fn validate_timeout(args: &mut Args<'_>, env: &Environment) -> Result<(), ArgError> {
    match args.next_integer() {
        Err(_) => Err(ArgError::Other("timeout is not an integer or out of range")),
        Ok(..0) => Err(ArgError::Other("timeout is negative")),
        Ok(milliseconds) if milliseconds.checked_add(env.unix_millis()).is_none() => {
            Err(ArgError::Other("timeout is out of range"))
        }
        Ok(_) => Ok(()),
    }
}

/// Defers a `WAIT` if the gate's first cluster probe hasn't finished, and returns whether it
/// did. The client is woken later to retry.
pub(crate) fn defer_wait_if_probing(slot: usize, clients: &mut Clients, env: &Environment) -> bool {
    let is_probing = env.quorum_size().is_none() && env.health().check_writable().is_ok();
    if is_probing {
        clients.defer(slot);
    }
    is_probing
}
