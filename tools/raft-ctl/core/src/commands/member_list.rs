//! Formats the members of a cluster configuration as text and JSON.

use raft_model::{MemberInfo, MemberRole};
use serde_json::{Value, json};

/// Formats all members on one line: `1 a:7001, 2 b:7001 learner, 3 c:7001 absent`.
pub fn format_members(members: &[MemberInfo]) -> String {
    let format_member = |member: &MemberInfo| {
        let role = match member.standing {
            MemberRole::Voter => String::new(),
            other => format!(" {}", member_role_name(other)),
        };
        // A member has no incarnation until its node has joined.
        let absent = if member.incarnation.is_none() { " absent" } else { "" };
        format!("{} {}{role}{absent}", member.id, member.address)
    };
    members.iter().map(format_member).collect::<Vec<_>>().join(", ")
}

/// The members as `--json` prints them.
pub fn members_json(members: &[MemberInfo]) -> Value {
    let member_json = |member: &MemberInfo| {
        json!({
            "id": member.id.number(),
            "incarnation": member.incarnation.map(|incarnation| incarnation.to_string()),
            "standing": member_role_name(member.standing),
            "address": member.address,
        })
    };
    members.iter().map(member_json).collect()
}

pub fn member_role_name(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Learner => "learner",
        MemberRole::Voter => "voter",
        MemberRole::Incoming => "incoming",
        MemberRole::Outgoing => "outgoing",
        MemberRole::Demoted => "demoted",
        MemberRole::Joining => "joining",
        MemberRole::Leaving => "leaving",
        MemberRole::Retiring => "retiring",
    }
}
