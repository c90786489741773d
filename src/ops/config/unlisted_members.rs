//! Compares the nodes in raft.ini with the members of a running cluster.

use raft_model::MemberInfo;

use super::settings::Config;

/// Says what to do if the cluster has members that the configuration doesn't list. People expect
/// that deleting a node from the file removes it. `raft_ctl` is the program with the options that
/// select this cluster.
#[doc(hidden)]
#[must_use]
pub fn describe_unlisted_members(
    config: &Config,
    members: &[MemberInfo],
    raft_ctl: &str,
) -> Option<String> {
    // A member without a target role is being removed already.
    let staying = members.iter().filter(|member| member.standing.target_role().is_some());
    let unlisted = staying.clone().filter(|member| config.node_by_id(member.id).is_none());
    let ids: Vec<String> = unlisted.map(|member| member.id.to_string()).collect();
    let (nodes, pronoun) = match &ids[..] {
        [] => return None,
        [id] => (format!("node {id}"), "it"),
        [rest @ .., last] => (format!("nodes {} and {last}", rest.join(", ")), "them"),
    };
    Some(format!(
        "the cluster has {} members, including {nodes}, which raft.ini doesn't list: add \
         {pronoun} there, or remove {pronoun} with `{raft_ctl} members rm {}` while a majority is up",
        staying.count(),
        ids.join(" ")
    ))
}
