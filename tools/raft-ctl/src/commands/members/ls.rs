//! `members ls`: list the members, and show the progress of a change.

use anstyle::Style;
use raft_ctl_core::commands::cluster_status::{ClusterStatus, QueriedNode};
use raft_ctl_core::commands::member_list::member_role_name;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{
    self, ERROR_STYLE, JSON_VERSION, Output, SUCCESS_STYLE, Table, WARNING_STYLE, styled,
};
use raft_model::{MemberInfo, MemberRole};
use raft_wire::StatusReply;
use serde::Serialize;

use super::wait::{describe_progress, replication_progress};

/// A leading `>` right-aligns a column. `STANDING` is the member's role.
const COLUMNS: &[&str] =
    &["NODE", "LABEL", "ADDRESS", "STANDING", "STATE", ">BEHIND", "INCARNATION"];

/// How many hex digits of an incarnation are displayed.
const INCARNATION_DIGITS: usize = 8;

#[derive(Serialize)]
struct MemberListJson<'a> {
    v: u32,
    cluster: Option<String>,
    leader: Option<u16>,
    configuration_index: u64,
    committed: bool,
    change: Option<&'static str>,
    voters: usize,
    voters_up: usize,
    /// How many more voters can fail without the loss of quorum.
    tolerated: u64,
    members: Vec<MemberJson<'a>>,
    removed: Vec<RemovedMemberJson>,
}

#[derive(Serialize)]
struct MemberJson<'a> {
    id: u16,
    label: Option<&'a str>,
    address: &'a str,
    incarnation: Option<String>,
    /// The member's current role.
    standing: &'static str,
    /// The member's role once the change in progress is complete, or `None` if it is being removed.
    goal: Option<&'static str>,
    up: bool,
    in_sync: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    matched: Option<u64>,
    behind: Option<u64>,
    /// The text of the STATE column, and the style of the row.
    #[serde(skip)]
    state: (&'static str, Option<Style>),
}

#[derive(Serialize)]
struct RemovedMemberJson {
    id: u16,
    incarnation: String,
}

pub(super) fn run(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let cluster = ClusterStatus::query_settled(context)?;
    let status = cluster.most_up_to_date().expect("at least one node has responded");
    let listing = member_list_json(&cluster, status);
    if out.is_json() {
        out.print_json(&listing)?;
    } else {
        print_text(&listing, status, out)?;
    }
    Ok(Exit::Success)
}

/// The stage of a membership change, or `None` if none is in progress: `prepared` while joining
/// members catch up, `joint` during joint consensus, and `ending` until the final configuration is
/// committed.
fn change_stage(status: &StatusReply) -> Option<&'static str> {
    let configuration = &status.configuration;
    if configuration.is_joint() {
        Some("joint")
    } else if configuration.is_prepared() {
        Some("prepared")
    } else {
        (status.commit < status.configuration_index).then_some("ending")
    }
}

fn member_json<'a>(info: &'a MemberInfo, cluster: &'a ClusterStatus) -> MemberJson<'a> {
    // A node that responds with a different incarnation isn't this member.
    let node = cluster.nodes.iter().find(|node| match node.status() {
        Some(status) => Some(status.node) == info.identity(),
        None => node.id() == Some(info.id),
    });
    let up = node.is_some_and(|node| node.status().is_some());
    let in_sync = node.and_then(|node| cluster.is_in_sync(node));
    let is_leader = cluster.leader().is_some_and(|leader| info.identity() == Some(leader.node));
    // The member's match index, and its lag in entries.
    let progress = cluster.leader().and_then(|leader| {
        if is_leader { Some((leader.last.0, 0)) } else { replication_progress(info, leader) }
    });
    MemberJson {
        id: info.id.number(),
        label: node.and_then(QueriedNode::label),
        address: &info.address,
        incarnation: info.incarnation.map(|incarnation| incarnation.to_string()),
        standing: member_role_name(info.standing),
        goal: info.standing.target_role().map(member_role_name),
        up,
        in_sync,
        error: node.and_then(QueriedNode::down_reason),
        matched: progress.map(|(matched, _)| matched),
        behind: progress.map(|(_, behind)| behind),
        state: if up && is_leader {
            ("LEADER", Some(SUCCESS_STYLE))
        } else if up && in_sync == Some(false) {
            ("OUT OF SYNC", Some(WARNING_STYLE))
        } else if up {
            ("up", None)
        } else if info.standing == MemberRole::Learner {
            ("DOWN", Some(WARNING_STYLE))
        } else {
            ("DOWN", Some(ERROR_STYLE))
        },
    }
}

fn member_list_json<'a>(cluster: &'a ClusterStatus, status: &'a StatusReply) -> MemberListJson<'a> {
    let members = status.configuration.members();
    let voting_members = members.iter().filter(|info| info.standing.votes());
    let voters = voting_members.clone().count();
    let voters_up = voting_members.filter(|info| member_json(info, cluster).up).count();
    let removed = status.configuration.removed().iter().map(|member| RemovedMemberJson {
        id: member.id.number(),
        incarnation: member.incarnation.to_string(),
    });
    MemberListJson {
        v: JSON_VERSION,
        cluster: status.cluster.map(|cluster_id| cluster_id.to_string()),
        leader: cluster.leader().map(|leader| leader.node.id.number()),
        configuration_index: status.configuration_index.0,
        committed: status.commit >= status.configuration_index,
        change: change_stage(status),
        voters,
        voters_up,
        tolerated: cluster.tolerated_failures(),
        members: members.iter().map(|info| member_json(info, cluster)).collect(),
        removed: removed.collect(),
    }
}

fn print_text(
    listing: &MemberListJson<'_>,
    status: &StatusReply,
    out: &mut Output,
) -> Result<(), CliError> {
    let mut table = Table::new(COLUMNS);
    for member in &listing.members {
        let (state, style) = member.state;
        let cells = vec![
            member.id.to_string(),
            member.label.unwrap_or("-").to_owned(),
            member.address.to_owned(),
            match member.goal.unwrap_or("gone") {
                target_role if target_role == member.standing => target_role.to_owned(),
                target_role => format!("{} -> {target_role}", member.standing),
            },
            state.to_owned(),
            output::or_dash(member.behind, output::format_count),
            member
                .incarnation
                .as_ref()
                .map_or("absent", |digits| &digits[..INCARNATION_DIGITS])
                .to_owned(),
        ];
        table.add_row(cells, style);
    }
    out.print_table(&table)?;
    let tolerance = match listing.tolerated {
        0 => "tolerates no failure".to_owned(),
        count => format!("tolerates the failure of {count}"),
    };
    out.print_wrapped(
        &format!("{} of {} voters up; {tolerance}", listing.voters_up, listing.voters),
        2,
    )?;
    if let Some(stage) = listing.change {
        let heading = styled(WARNING_STYLE, format!("a change is in progress ({stage}):"));
        out.print_wrapped(&format!("{heading} {}", describe_progress(status)), 2)?;
    }
    Ok(())
}
