//! Queries the identity of a new node, and checks that it can join the cluster. The identity
//! consists of the node id and the incarnation.

use std::thread;
use std::time::{Duration, Instant};

use raft_client::{AttemptResult, Client, ClientError, Endpoint, query_each_node};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::cluster_status::LEADER_POLL_INTERVAL;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose::{DNS_HINT, has_lookup_failure, short_reason};
use raft_ctl_core::error::CliError;
use raft_model::{Member, MemberInfo};
use raft_ops::config::Address;
use raft_server::identity::shares_members;
use raft_wire::{HelloRejection, StatusReply};

/// How long to wait for a response before retrying.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A running node that can be added.
pub(super) struct NewNode {
    pub(super) member: Member,
    /// The address that the node advertises.
    pub(super) address: Address,
    /// A note for the user if the advertised address differs from the dialed one.
    pub(super) note: Option<String>,
}

/// Queries the identity of the node at one of `addresses`. Retries until the timeout while the node
/// is unreachable.
pub(super) fn identify_node(
    addresses: &[Address],
    leader: &StatusReply,
    context: &Context,
) -> Result<NewNode, CliError> {
    let endpoint =
        |address: &Address| Endpoint { node: None, label: None, address: address.clone() };
    let mut options = context.client_options();
    options.endpoints = addresses.iter().map(endpoint).collect();
    let deadline = Instant::now() + context.timeout();
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        options.timeout = remaining.clamp(LEADER_POLL_INTERVAL, ATTEMPT_TIMEOUT);
        let mut failures = Vec::new();
        let query_status =
            |client: &mut Client| Ok((client.status()?, client.node_feature_level()));
        for (endpoint, result) in query_each_node(&options, &context.auth, query_status) {
            match result {
                Ok((status, Some(level))) if level < leader.feature_level => {
                    return Err(feature_level_error(&status, level, leader));
                }
                Ok((status, _)) => return check_can_join(&endpoint.address, &status, leader),
                Err(error) => failures.push((endpoint, error)),
            }
        }
        // A newly added node learns the auth tokens only as it catches up, but the leader already
        // knows its identity.
        for (endpoint, _) in failures.iter().filter(|(_, error)| is_unauthenticated(error)) {
            if let Some(member) = connected_member_at(&endpoint.address, leader) {
                return Ok(NewNode { member, address: endpoint.address.clone(), note: None });
            }
        }
        // A node learns this host's other address only once it has dialed the members.
        let may_still_start = failures.iter().all(|(_, error)| {
            is_unreachable(error) || error.is_handshake_rejected_as(&[HelloRejection::STRANGER])
        });
        if !may_still_start || Instant::now() + LEADER_POLL_INTERVAL >= deadline {
            return Err(no_response_error(addresses, &failures, leader));
        }
        let dialed: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        log::info!("waiting for the new node to respond at {}", dialed.join(" or "));
        thread::sleep(LEADER_POLL_INTERVAL);
    }
}

/// The member at this address, if the leader is connected to it.
fn connected_member_at(address: &Address, leader: &StatusReply) -> Option<Member> {
    let is_connected =
        |member: &Member| leader.peers.iter().any(|peer| peer.connected && peer.member == *member);
    let members = leader.configuration.target_members().into_iter();
    let at_address = members.filter(|member| member.address == address.to_string());
    at_address.filter_map(|member| member.identity()).find(is_connected)
}

/// Whether the node may just not have started yet. A node that rejects the request will keep
/// rejecting it.
fn is_unreachable(error: &ClientError) -> bool {
    error.attempts().last().is_none_or(|attempt| {
        matches!(
            attempt.result,
            AttemptResult::Unreachable { .. } | AttemptResult::Cut | AttemptResult::Silent
        )
    })
}

/// Whether the node rejected our token or certificate, or we rejected the node's certificate.
fn is_unauthenticated(error: &ClientError) -> bool {
    error.is_handshake_rejected_as(&[HelloRejection::AUTHENTICATION])
}

/// Builds the error for when no address returned a status.
fn no_response_error(
    addresses: &[Address],
    failures: &[(Endpoint, ClientError)],
    leader: &StatusReply,
) -> CliError {
    let format_failure = |(endpoint, client_error): &(Endpoint, ClientError)| {
        format!("{endpoint}  {}", short_reason(client_error))
    };
    if let Some(rejection) = failures.iter().find(|(_, client_error)| !is_unreachable(client_error))
    {
        let message =
            format!("the new node is running, but can't be queried: {}", format_failure(rejection));
        let (_endpoint, client_error) = rejection;
        let hint = if is_unauthenticated(client_error) {
            "compare [Tls] and its files on both hosts. A token is enough only for a node of this \
             version that waits with --join; otherwise use an admin's certificate (--cert); \
             nothing was changed"
        } else if client_error.is_handshake_rejected_as(&[HelloRejection::STRANGER]) {
            "run this on a member's host, and list the members in the new node's raft.ini. With \
             TLS, use an admin's certificate (--cert) instead; nothing was changed"
        } else {
            "see its log for details; nothing was changed"
        };
        return CliError::new(ErrorCode::CannotConnect, message).hint(hint);
    }
    let connect_error = |message| CliError::new(ErrorCode::CannotConnect, message);
    let error = match failures {
        [only_failure] => {
            connect_error(format!("the new node doesn't respond: {}", format_failure(only_failure)))
        }
        _ => connect_error("the new node doesn't respond".to_owned())
            .details(failures.iter().map(format_failure)),
    };
    if failures.iter().any(|(_, client_error)| has_lookup_failure(client_error.attempts())) {
        return error.hint(format!("{DNS_HINT}; nothing was changed"));
    }
    error.hint(start_hint(addresses, leader))
}

/// Returns a hint on how to start a new node that doesn't respond.
fn start_hint(addresses: &[Address], leader: &StatusReply) -> String {
    let was_dialed =
        |member: &MemberInfo| addresses.iter().any(|dialed| dialed.to_string() == member.address);
    match leader.configuration.target_members().into_iter().find(was_dialed) {
        Some(MemberInfo { id, address, .. }) => format!(
            "node {id} was added at {address} before: start it again, with its existing \
             directory, and the change continues; nothing was changed now"
        ),
        None => "start it first, with a new directory: `raft -c raft.ini -n N --join`; nothing \
                 was changed"
            .to_owned(),
    }
}

/// Builds the error for a node whose feature level is too low. All members would reject the node,
/// or it would stop at an entry that it can't decode.
fn feature_level_error(status: &StatusReply, level: u32, leader: &StatusReply) -> CliError {
    let id = status.node.id;
    let required_level = leader.feature_level;
    let message =
        format!("node {id} supports feature level {level}, and the cluster has {required_level}");
    CliError::new(ErrorCode::Unsupported, message)
        .hint("start the node with the version that the members run; nothing was changed")
}

/// Checks that the node that responded at the address `dialed` can join this cluster.
fn check_can_join(
    dialed: &Address,
    status: &StatusReply,
    leader: &StatusReply,
) -> Result<NewNode, CliError> {
    let id = status.node.id;
    // Two clusters may have the same id, but they never share an incarnation.
    let is_same_cluster = status.cluster == leader.cluster
        && shares_members(status.node, &status.configuration, &leader.configuration);
    if let Some(other_cluster) = status.cluster.filter(|_| !is_same_cluster) {
        let message =
            format!("node {id} at {dialed} is a member of another cluster, {other_cluster}");
        return Err(CliError::new(ErrorCode::WrongCluster, message).hint(
            "its data may be what you want to keep: `raft-ctl health` compares both clusters. If \
             it isn't, move its directory away and start it with --join; nothing was changed",
        ));
    }
    let advertised: Address = status.address.parse().map_err(|reason| {
        let message =
            format!("node {id} at {dialed} advertises the address {:?}: {reason}", status.address);
        CliError::new(ErrorCode::BadMembers, message).hint("correct its Host and Port")
    })?;
    let note = (advertised != *dialed).then(|| {
        format!("node {id} responds at {dialed}, but advertises {advertised} to its peers")
    });
    Ok(NewNode { member: status.node, address: advertised, note })
}
