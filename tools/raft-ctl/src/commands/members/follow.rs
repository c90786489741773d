//! Waits until a change of members is complete.

use std::thread;
use std::time::{Duration, Instant};

use raft_client::Endpoint;
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::nodes::{MAX_ANSWER_TIME, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, counted};
use raft_ctl_core::progress::Progress;
use raft_model::{Index, MemberInfo, MemberRole};
use raft_server::identity::unfinished_change;
use raft_wire::StatusReply;

use super::goal::Goal;

/// How long to wait for a change without --timeout: a new node may have to receive many GiB.
const USUAL_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// A joining node that runs has connected after this time.
const SILENCE: Duration = Duration::from_secs(3);

/// How often to ask the nodes.
const INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the members are as requested. The configuration at `begun` is the first one of the
/// change. Returns the index of the last one.
pub(super) fn until_over(
    goal: &Goal<'_>,
    begun: Index,
    context: &Context,
) -> Result<Index, CliError> {
    let started = Instant::now();
    let deadline = started + context.timeout_or(USUAL_TIMEOUT);
    let mut progress = Progress::waiting_for();
    let all = with_members(goal, context);
    loop {
        let nodes = Nodes::ask_within(&all, MAX_ANSWER_TIME);
        if let Some(leader) = nodes.leader().filter(|leader| leader.configuration_index >= begun) {
            let configuration = &leader.configuration;
            if !are_same(&configuration.goal(), &goal.members) {
                let message = "another change of members has replaced this one";
                return Err(CliError::new(Code::MembersChanged, message)
                    .hint("`raft-ctl members ls` shows the present members"));
            }
            let index = leader.configuration_index;
            if are_same(configuration.members(), &goal.members) && leader.commit >= index {
                return Ok(index);
            }
            progress.say(describe(leader));
            if started.elapsed() >= SILENCE {
                warn_of_absent_joiners(leader);
            }
        }
        if Instant::now() + INTERVAL >= deadline {
            return Err(too_long(nodes.leader(), context));
        }
        thread::sleep(INTERVAL);
    }
}

/// A change waits for all joining nodes, also for one that an earlier change has left behind.
fn warn_of_absent_joiners(leader: &StatusReply) {
    let absent = leader.peers.iter().filter(|peer| !peer.connected);
    let absent = absent.filter_map(|peer| leader.configuration.member(peer.member));
    for member in absent.filter(|member| member.standing == MemberRole::Joining) {
        log::warn!("this waits, because {}", unfinished_change(member.id));
    }
}

/// The nodes to ask. The ones that the options name may all have left when the change is complete.
fn with_members(goal: &Goal<'_>, context: &Context) -> Context {
    let mut all = context.clone();
    if !context.fixed {
        let addresses = goal.members.iter().map(|member| &member.address);
        for endpoint in addresses.filter_map(|address| Endpoint::parse(address).ok()) {
            if all.endpoints.iter().all(|other| other.address != endpoint.address) {
                all.endpoints.push(endpoint);
            }
        }
    }
    all
}

/// Addresses don't count: a node that comes back at another address is recorded there.
fn are_same(one: &[MemberInfo], other: &[MemberInfo]) -> bool {
    let without_address = |member: &MemberInfo| (member.identity(), member.standing);
    one.iter().map(without_address).eq(other.iter().map(without_address))
}

/// The last entry that the leader knows the member to hold, and how many it lacks.
pub(super) fn lag(member: &MemberInfo, leader: &StatusReply) -> Option<(u64, u64)> {
    let peer = leader.peers.iter().find(|peer| Some(peer.member) == member.identity())?;
    (peer.matched.0 > 0).then(|| (peer.matched.0, leader.last.0.saturating_sub(peer.matched.0)))
}

/// What the change waits for, in a few words.
pub(super) fn describe(leader: &StatusReply) -> String {
    if leader.configuration.is_joint() {
        return "entries need a majority of the old and of the new voters".to_owned();
    }
    let wait = |member: &MemberInfo| match lag(member, leader) {
        Some((_, behind)) => {
            format!("node {} catches up: {} behind", member.id, counted(behind, "entry", "entries"))
        }
        None => format!("node {} catches up: waiting to hear from it", member.id),
    };
    let members = leader.configuration.members().iter();
    let waits: Vec<_> =
        members.filter(|member| member.standing == MemberRole::Joining).map(wait).collect();
    if waits.is_empty() { "waiting for a majority".to_owned() } else { waits.join("; ") }
}

fn too_long(leader: Option<&StatusReply>, context: &Context) -> CliError {
    let within = output::seconds(context.timeout_or(USUAL_TIMEOUT));
    let message = format!("the change has begun, but isn't complete after {within}");
    let details = leader.map(describe);
    CliError::new(Code::Unknown, message).details(details).hint(
        "the cluster will finish it. Run the same command again to wait, or `raft-ctl members ls` to \
         see the progress; `raft-ctl members rm` of a node that doesn't catch up undoes the change",
    )
}
