//! Checks that nothing listens at the members' addresses, since a running node must not be treated
//! as lost.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use super::survivor::MemberRecord;
use crate::codes::ErrorCode;
use crate::error::CliError;
use crate::parallel::parallel_map;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if something is listening at any member's address.
pub(super) fn ensure_unreachable<'a>(
    members: impl Iterator<Item = &'a MemberRecord>,
) -> Result<(), CliError> {
    let probe = |member: &MemberRecord| {
        is_listening(&member.address).then(|| format!("node {}  {}", member.id, member.address))
    };
    let reachable: Vec<String> = parallel_map(members, probe).into_iter().flatten().collect();
    if reachable.is_empty() {
        return Ok(());
    }
    let message =
        "something listens at the address of a member, so not all nodes are stopped or lost";
    Err(CliError::new(ErrorCode::NotLost, message).details(reachable).hint(
        "don't abandon a running node: it may complete a majority. Stop it. If another \
         program listens there, skip this check with --no-probe; nothing was changed",
    ))
}

fn is_listening(address: &str) -> bool {
    let Ok(addresses) = address.to_socket_addrs() else { return false };
    addresses.into_iter().any(|addr| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).is_ok())
}
