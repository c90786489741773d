//! Asks a new node for its identity.

use std::thread;
use std::time::{Duration, Instant};

use raft_client::{AttemptResult, Client, Endpoint, Failure, Reason, ask_each};
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::nodes::INTERVAL;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::explain::one_reason;
use raft_model::{Member, MemberInfo};
use raft_ops::config::Address;
use raft_server::identity::shares_members;
use raft_wire::{HelloRefusal, StatusReply};

/// How long to wait for an answer before asking again.
const MAX_ANSWER_TIME: Duration = Duration::from_secs(2);

/// A running node that can be added.
pub(super) struct Found {
    pub(super) member: Member,
    /// The address that the node gives for itself.
    pub(super) address: Address,
    /// A note for the user about that address.
    pub(super) note: Option<String>,
}

/// Asks the node at one of these addresses for its identity. Waits for a node that doesn't answer
/// yet.
pub(super) fn identify(
    addresses: &[Address],
    leader: &StatusReply,
    context: &Context,
) -> Result<Found, CliError> {
    let endpoint =
        |address: &Address| Endpoint { node: None, label: None, address: address.clone() };
    let mut options = context.options();
    options.endpoints = addresses.iter().map(endpoint).collect();
    let deadline = Instant::now() + context.timeout();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        options.timeout = left.clamp(INTERVAL, MAX_ANSWER_TIME);
        let mut failed = Vec::new();
        let ask = |client: &mut Client| Ok((client.status()?, client.node_feature_level()));
        for (endpoint, answer) in ask_each(&options, &context.access, ask) {
            match answer {
                Ok((status, Some(level))) if level < leader.feature_level => {
                    return Err(too_old(&status, level, leader));
                }
                Ok((status, _)) => return accept(&endpoint.address, &status, leader),
                Err(failure) => failed.push((endpoint, failure)),
            }
        }
        // A node that was added learns the tokens only as it catches up. The leader knows who it is.
        for (endpoint, _) in failed.iter().filter(|(_, failure)| is_unauthenticated(failure)) {
            if let Some(member) = connected_at(&endpoint.address, leader) {
                return Ok(Found { member, address: endpoint.address.clone(), note: None });
            }
        }
        let may_still_start = failed.iter().all(|(_, failure)| is_absent(failure));
        if !may_still_start || Instant::now() + INTERVAL >= deadline {
            return Err(no_answer(addresses, &failed, leader));
        }
        let asked: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        log::info!("waiting for the new node to answer at {}", asked.join(" or "));
        thread::sleep(INTERVAL);
    }
}

/// The member at this address, if the leader is connected to it.
fn connected_at(address: &Address, leader: &StatusReply) -> Option<Member> {
    let is_connected =
        |member: &Member| leader.peers.iter().any(|peer| peer.connected && peer.member == *member);
    let members = leader.configuration.goal().into_iter();
    let there = members.filter(|member| member.address == address.to_string());
    there.filter_map(|member| member.identity()).find(is_connected)
}

/// Whether the node may still start. A node that refuses will keep refusing.
fn is_absent(failure: &Failure) -> bool {
    failure.tried().last().is_none_or(|attempt| {
        matches!(
            attempt.result,
            AttemptResult::Unreachable { .. } | AttemptResult::Cut | AttemptResult::Silent
        )
    })
}

/// Whether the node refuses the token or certificate, or this command refuses the node's.
fn is_unauthenticated(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Door { code: HelloRefusal::AUTHENTICATION, .. })
}

/// The error if no address has answered.
fn no_answer(
    addresses: &[Address],
    failed: &[(Endpoint, Failure)],
    leader: &StatusReply,
) -> CliError {
    let line =
        |(endpoint, failure): &(Endpoint, Failure)| format!("{endpoint}  {}", one_reason(failure));
    if let Some(refusing) = failed.iter().find(|(_, failure)| !is_absent(failure)) {
        let message = format!("the new node runs, but can't be asked: {}", line(refusing));
        let (_endpoint, failure) = refusing;
        let hint = match is_unauthenticated(failure) {
            true => {
                "compare [Tls] and its files on both hosts. A token is enough only for a node of this \
                 version that waits with --join; otherwise use an admin's certificate (--cert); \
                 nothing was changed"
            }
            false => "its log says more; nothing was changed",
        };
        return CliError::new(Code::CannotConnect, message).hint(hint);
    }
    let error = |message| CliError::new(Code::CannotConnect, message);
    let error = match failed {
        [one] => error(format!("the new node doesn't answer: {}", line(one))),
        _ => error("the new node doesn't answer".to_owned()).details(failed.iter().map(line)),
    };
    error.hint(what_to_start(addresses, leader))
}

/// What to do about a new node that doesn't answer.
fn what_to_start(addresses: &[Address], leader: &StatusReply) -> String {
    let is_asked =
        |member: &MemberInfo| addresses.iter().any(|asked| asked.to_string() == member.address);
    match leader.configuration.goal().into_iter().find(is_asked) {
        Some(MemberInfo { id, address, .. }) => format!(
            "node {id} was added at {address} before: start it again, with its present directory, \
             and the change continues; nothing was changed now"
        ),
        None => "start it first, with an empty directory: raft -c raft.ini -n N --join; nothing \
                 was changed"
            .to_owned(),
    }
}

/// The node would be refused by all members, or stop at an entry that it can't read.
fn too_old(status: &StatusReply, level: u32, leader: &StatusReply) -> CliError {
    let id = status.node.id;
    let needed = leader.feature_level;
    let message = format!("node {id} supports feature level {level}, and the cluster has {needed}");
    CliError::new(Code::Unsupported, message)
        .hint("start the node with the version that the members run; nothing was changed")
}

/// Checks that the node that has answered at the address `asked` can join this cluster.
fn accept(asked: &Address, status: &StatusReply, leader: &StatusReply) -> Result<Found, CliError> {
    let id = status.node.id;
    let is_related = status.cluster == leader.cluster
        && shares_members(status.node, &status.configuration, &leader.configuration);
    if let Some(other) = status.cluster.filter(|_| !is_related) {
        let message = format!("node {id} at {asked} is a member of another cluster, {other}");
        return Err(CliError::new(Code::WrongCluster, message).hint(
            "its data may be what you want to keep: `raft-ctl health` compares both clusters. If it \
             isn't, move its directory away and start it with --join; nothing was changed",
        ));
    }
    let own_address: Address = status.address.parse().map_err(|reason| {
        let message =
            format!("node {id} at {asked} says that it is {:?}: {reason}", status.address);
        CliError::new(Code::BadMembers, message).hint("correct its Host and Port")
    })?;
    let note = (own_address != *asked).then(|| {
        format!("node {id} answers at {asked}, but tells the others to reach it at {own_address}")
    });
    Ok(Found { member: status.node, address: own_address, note })
}
