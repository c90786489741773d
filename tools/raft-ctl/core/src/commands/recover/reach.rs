//! Check that nothing listens at the addresses of the members: a running node must not be given up.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use super::survivor::MemberRecord;
use crate::codes::Code;
use crate::error::CliError;
use crate::parallel::in_parallel;

/// How long to try each address.
const PATIENCE: Duration = Duration::from_secs(1);

/// Fails if something listens at one of these addresses.
pub(super) fn require_silence<'a>(
    members: impl Iterator<Item = &'a MemberRecord>,
) -> Result<(), CliError> {
    let probe = |member: &MemberRecord| {
        listens(&member.address).then(|| format!("node {}  {}", member.id, member.address))
    };
    let lines: Vec<String> = in_parallel(members, probe).into_iter().flatten().collect();
    if lines.is_empty() {
        return Ok(());
    }
    let text = "something listens at the address of a member, so not all nodes are stopped or lost";
    Err(CliError::new(Code::NotLost, text).details(lines).hint(
        "don't give up a node that runs: with it there may be a majority. Stop it. If another \
         program listens there, skip this check with --no-probe; nothing was changed",
    ))
}

fn listens(address: &str) -> bool {
    let Ok(addresses) = address.to_socket_addrs() else { return false };
    addresses.into_iter().any(|one| TcpStream::connect_timeout(&one, PATIENCE).is_ok())
}
