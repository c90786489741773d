//! Advice for operators about a member that has lost its data.

use raft_model::quoting::shell_quote_path;
use raft_model::{Configuration, MemberInfo, NodeId};
use raft_storage::Quarantine;

pub(crate) const UNVERIFIED_LOG: &str =
    "this node was too far behind to check that the cluster has all writes in its old log";

const UNVERIFIED_LOG_ADVICE: &str = "Writes can be missing only if a node has run on an older copy \
    of its directory meanwhile. In that case, read them with `raft-ctl log dump`. Then move or \
    delete the copy";

/// Returns the advice for member `node`. `lost_nodes` lists all members known to have lost their
/// data.
#[must_use]
pub fn lost_member_advice(
    node: NodeId,
    lost_nodes: &[NodeId],
    configuration: &Configuration,
) -> String {
    let voters = configuration.members().iter().filter(|info| info.standing.votes());
    let intact_voter_count = voters.clone().filter(|info| !lost_nodes.contains(&info.id)).count();
    if intact_voter_count <= voters.count() / 2 {
        return "Too few voters have their data to replace it. Put the latest directories back. If \
                they are gone, restore a backup, or continue from what is left with `raft-ctl \
                recover`"
            .to_owned();
    }
    let replace_advice = format!(
        "Put its latest directory back, or start it with a new one and --join, and run \
         `raft-ctl members replace {node}`"
    );
    match other_changing_member(configuration, node) {
        Some(other) => format!("{replace_advice}. But {}", unfinished_change_advice(other)),
        None => replace_advice,
    }
}

/// Returns a node other than `node` that is joining or leaving.
pub(crate) fn other_changing_member(configuration: &Configuration, node: NodeId) -> Option<NodeId> {
    let is_changing = |info: &MemberInfo| info.standing.target_role() != Some(info.standing);
    let other = configuration.members().iter().find(|info| info.id != node && is_changing(info));
    other.map(|info| info.id)
}

/// Returns the advice for a membership change that may never complete.
#[must_use]
pub fn unfinished_change_advice(node: NodeId) -> String {
    format!(
        "the change for node {node} isn't complete: start that node, or cancel the change with \
         `raft-ctl members rm {node}`"
    )
}

/// Describes what a quarantine directory contains and what to do with it.
pub(crate) fn describe_quarantine(quarantine: &Quarantine) -> String {
    match quarantine {
        Quarantine::Directory(path) => format!(
            "the cluster has continued without this node's directory, which is kept as {}. The \
             node rejoins with an empty directory",
            path.display()
        ),
        Quarantine::Entries(path) => format!(
            "the cluster may have lost acknowledged writes, because a node on an older copy of \
             its directory helped to elect a leader. `raft-ctl log dump {}` shows them. Repeat \
             the writes that you need, then move or delete that directory",
            shell_quote_path(path)
        ),
        Quarantine::LostWrites(path) => format!(
            "acknowledged writes are lost: this node's log has lost committed entries at its end, \
             no other voter had them, and the cluster has gone on. Check the disks, and repeat the \
             last writes before the crash, or restore a backup. Then remove {}",
            path.display()
        ),
        Quarantine::Unverified(path) => {
            format!(
                "{UNVERIFIED_LOG}, so it has kept a copy as {}. {UNVERIFIED_LOG_ADVICE}",
                path.display()
            )
        }
    }
}
