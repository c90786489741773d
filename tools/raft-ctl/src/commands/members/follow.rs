//! Waits until a change of members is complete.

use std::thread;
use std::time::{Duration, Instant};

use raft_node::client::Endpoint;
use raft_node::model::{Index, MemberInfo, MemberRole};
use raft_node::wire::StatusReply;

use super::goal::Goal;
use crate::codes::Code;
use crate::commands::nodes::{MAX_ANSWER_TIME, Nodes};
use crate::context::Context;
use crate::error::CliError;
use crate::output::{self, counted};
use crate::progress::Progress;

/// How long to wait for a change without --timeout: a new node may have to receive many GiB.
const USUAL_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// How often to ask the nodes.
const INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the members are as requested. The configuration at `begun` is the first one of the
/// change. Returns the index of the last one.
pub(super) fn until_over(
    goal: &Goal<'_>,
    begun: Index,
    context: &Context,
) -> Result<Index, CliError> {
    let deadline = Instant::now() + context.timeout_or(USUAL_TIMEOUT);
    let mut progress = Progress::waiting_for();
    let all = with_members(goal, context);
    loop {
        let nodes = Nodes::ask_within(&all, MAX_ANSWER_TIME);
        if let Some(leader) = nodes.leader().filter(|it| it.configuration_index >= begun) {
            match stage(goal, leader) {
                Stage::Over => {
                    progress.clear();
                    return Ok(leader.configuration_index);
                }
                Stage::Replaced => {
                    progress.clear();
                    return Err(replaced());
                }
                Stage::UnderWay(text) => progress.say(text),
            }
        }
        if Instant::now() + INTERVAL >= deadline {
            progress.clear();
            return Err(too_long(nodes.leader(), context));
        }
        thread::sleep(INTERVAL);
    }
}

/// The nodes to ask. The ones that the options name may all have left when the change is complete.
fn with_members(goal: &Goal<'_>, context: &Context) -> Context {
    let mut all = context.clone();
    if !context.fixed {
        let addresses = goal.members().iter().map(|member| &member.address);
        for endpoint in addresses.filter_map(|address| Endpoint::parse(address).ok()) {
            if all.endpoints.iter().all(|other| other.address != endpoint.address) {
                all.endpoints.push(endpoint);
            }
        }
    }
    all
}

enum Stage {
    Over,
    /// Another change has replaced this one.
    Replaced,
    UnderWay(String),
}

fn stage(goal: &Goal<'_>, leader: &StatusReply) -> Stage {
    let configuration = &leader.configuration;
    let wanted = |members: &[MemberInfo]| {
        let same = |a: &MemberInfo, b: &MemberInfo| {
            a.identity() == b.identity() && a.standing == b.standing
        };
        members.len() == goal.members().len()
            && members.iter().zip(goal.members()).all(|(member, wanted)| same(member, wanted))
    };
    // Addresses may change meanwhile: a node that comes back at another address is recorded there.
    if !wanted(&configuration.goal()) {
        return Stage::Replaced;
    }
    if wanted(configuration.members()) && leader.commit >= leader.configuration_index {
        return Stage::Over;
    }
    Stage::UnderWay(describe(leader))
}

/// What the change waits for, in a few words.
pub(super) fn describe(leader: &StatusReply) -> String {
    if leader.configuration.is_joint() {
        return "entries need a majority of the old and of the new voters".to_owned();
    }
    let joining = leader
        .configuration
        .members()
        .iter()
        .filter(|member| member.standing == MemberRole::Joining);
    let waits: Vec<String> = joining
        .map(|member| {
            let peer = leader.peers.iter().find(|peer| Some(peer.member) == member.identity());
            match peer.filter(|peer| peer.matched > Index::ZERO) {
                Some(peer) => {
                    let behind = leader.last.0.saturating_sub(peer.matched.0);
                    let behind = counted(behind, "entry", "entries");
                    format!("node {} catches up: {behind} behind", member.id)
                }
                None => format!("node {} catches up: waiting to hear from it", member.id),
            }
        })
        .collect();
    match waits.is_empty() {
        true => "waiting for a majority".to_owned(),
        false => waits.join("; "),
    }
}

fn replaced() -> CliError {
    CliError::new(Code::MembersChanged, "another change of members has replaced this one")
        .hint("`raft-ctl members ls` shows the present members")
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
