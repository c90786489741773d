//! What an operator does about a member that has lost its data.

use raft_model::{Configuration, MemberInfo, NodeId};
use raft_storage::SetAside;

/// The advice for the member `node`. `lost` has all members that are known to have lost their data.
#[must_use]
pub fn remedy_for_lost_member(node: NodeId, lost: &[NodeId], members: &Configuration) -> String {
    let voters = members.members().iter().filter(|info| info.standing.votes());
    let left = voters.clone().filter(|info| !lost.contains(&info.id)).count();
    if left <= voters.count() / 2 {
        return "Too few voters have their data to replace it. Put the latest directories back. If \
                they are gone, restore a backup, or continue from what is left with `raft-ctl \
                recover`"
            .to_owned();
    }
    let replace = format!(
        "Put its latest directory back, or start it with an empty one and --join, and run \
         `raft-ctl members replace {node}`"
    );
    match other_change(members, node) {
        Some(other) => format!("{replace}. But {}", unfinished_change(other)),
        None => replace,
    }
}

/// A node other than `node` that is joining or leaving.
pub(crate) fn other_change(members: &Configuration, node: NodeId) -> Option<NodeId> {
    let is_changing = |info: &MemberInfo| info.standing.goal() != Some(info.standing);
    let other = members.members().iter().find(|info| info.id != node && is_changing(info));
    other.map(|info| info.id)
}

/// The advice for a change of members that may never end.
#[must_use]
pub fn unfinished_change(node: NodeId) -> String {
    format!(
        "the change for node {node} isn't complete: start that node, or give it up with `raft-ctl \
         members rm {node}`"
    )
}

/// What a folder that was set aside holds, and what to do with it.
pub(crate) fn describe_set_aside(folder: &SetAside) -> String {
    match folder {
        SetAside::Directory(path) => format!(
            "the cluster has gone on without this node's directory, which is kept as {}. The node \
             joins again as an empty one",
            path.display()
        ),
        SetAside::Entries(path) => format!(
            "the cluster may have lost acknowledged writes, because a node on an older copy of its \
             directory has helped to elect a leader. `raft-ctl log dump {}` shows them. Repeat \
             those that you need, then move that folder away or delete it",
            path.display()
        ),
    }
}
