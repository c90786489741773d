//! Waits until a membership change is complete.

use std::thread;
use std::time::{Duration, Instant};

use raft_client::Endpoint;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, STATUS_POLL_TIMEOUT};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, pluralize};
use raft_ctl_core::progress::Progress;
use raft_model::{Index, MemberInfo, MemberRole};
use raft_server::identity::unfinished_change_advice;
use raft_wire::StatusReply;

use super::target::TargetMembership;

/// How long to wait for a change without --timeout: a new node may have to receive many GiB.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// A joining node that is running should have connected within this time.
const CONNECT_GRACE_PERIOD: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the target membership is committed, and returns the index of the change's last
/// configuration entry. `start_index` is the index of its first one.
pub(super) fn wait_for_completion(
    target: &TargetMembership<'_>,
    start_index: Index,
    context: &Context,
) -> Result<Index, CliError> {
    let started_at = Instant::now();
    let deadline = started_at + context.timeout_or(DEFAULT_TIMEOUT);
    let mut progress = Progress::message_spinner();
    let poll_context = with_target_endpoints(target, context);
    loop {
        let cluster = ClusterStatus::query_with_timeout(&poll_context, STATUS_POLL_TIMEOUT);
        if let Some(leader) =
            cluster.leader().filter(|leader| leader.configuration_index >= start_index)
        {
            let configuration = &leader.configuration;
            if !is_same_membership(&configuration.target_members(), &target.members) {
                let message = "another membership change has replaced this one";
                return Err(CliError::new(ErrorCode::MembersChanged, message)
                    .hint("`raft-ctl members ls` shows the current members"));
            }
            let index = leader.configuration_index;
            if is_same_membership(configuration.members(), &target.members)
                && leader.commit >= index
            {
                return Ok(index);
            }
            progress.set_message(describe_progress(leader));
            if started_at.elapsed() >= CONNECT_GRACE_PERIOD {
                warn_about_disconnected_joiners(leader);
            }
        }
        if Instant::now() + POLL_INTERVAL >= deadline {
            return Err(timeout_error(cluster.leader(), context));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// A change waits for every joining node, including those left over from an earlier change.
fn warn_about_disconnected_joiners(leader: &StatusReply) {
    let disconnected = leader.peers.iter().filter(|peer| !peer.connected);
    let disconnected = disconnected.filter_map(|peer| leader.configuration.member(peer.member));
    for member in disconnected.filter(|member| member.standing == MemberRole::Joining) {
        log::warn!("still waiting, because {}", unfinished_change_advice(member.id));
    }
}

/// Adds the target members to the endpoints to poll, since the change may remove all configured
/// endpoints from the cluster.
fn with_target_endpoints(target: &TargetMembership<'_>, context: &Context) -> Context {
    let mut extended = context.clone();
    if !context.fixed_endpoints {
        let addresses = target.members.iter().map(|member| &member.address);
        for endpoint in addresses.filter_map(|address| Endpoint::parse(address).ok()) {
            if extended.endpoints.iter().all(|other| other.address != endpoint.address) {
                extended.endpoints.push(endpoint);
            }
        }
    }
    extended
}

/// Ignores addresses, because a member's address is updated when the node restarts at a new one.
fn is_same_membership(left: &[MemberInfo], right: &[MemberInfo]) -> bool {
    let without_address = |member: &MemberInfo| (member.identity(), member.standing);
    left.iter().map(without_address).eq(right.iter().map(without_address))
}

/// Returns the member's match index and its lag in entries, if the leader knows them.
pub(super) fn replication_progress(
    member: &MemberInfo,
    leader: &StatusReply,
) -> Option<(u64, u64)> {
    let peer = leader.peers.iter().find(|peer| Some(peer.member) == member.identity())?;
    (peer.matched.0 > 0).then(|| (peer.matched.0, leader.last.0.saturating_sub(peer.matched.0)))
}

/// Briefly describes what the change is waiting for.
pub(super) fn describe_progress(leader: &StatusReply) -> String {
    if leader.configuration.is_joint() {
        return "entries need a majority of the old and of the new voters".to_owned();
    }
    let describe_joiner = |member: &MemberInfo| match replication_progress(member, leader) {
        Some((_, lag)) => {
            format!(
                "node {} is catching up: {} behind",
                member.id,
                pluralize(lag, "entry", "entries")
            )
        }
        None => format!("node {} is catching up: no response yet", member.id),
    };
    let members = leader.configuration.members().iter();
    let joiners: Vec<_> = members
        .filter(|member| member.standing == MemberRole::Joining)
        .map(describe_joiner)
        .collect();
    if joiners.is_empty() { "waiting for a majority".to_owned() } else { joiners.join("; ") }
}

fn timeout_error(leader: Option<&StatusReply>, context: &Context) -> CliError {
    let timeout = output::format_exact_duration(context.timeout_or(DEFAULT_TIMEOUT));
    let message = format!("the change has started, but isn't complete after {timeout}");
    let details = leader.map(describe_progress);
    CliError::new(ErrorCode::Unknown, message).details(details).hint(
        "the cluster will finish it. Run the same command again to wait, or `raft-ctl members ls` \
         to see the progress; `raft-ctl members rm` of a node that doesn't catch up undoes the \
         change",
    )
}
