//! Asks for confirmation before a change that removes members or lowers the fault tolerance.

use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::input;

use super::goal::Goal;
use super::show::voters;
use super::tolerated;

/// Asks whether to go on, if members leave for good or fewer failures will be tolerated.
pub(super) fn ask(goal: &Goal<'_>, context: &Context) -> Result<(), CliError> {
    loss(goal).map_or(Ok(()), |what| input::confirm(&what, context))
}

/// What the change takes away, if anything.
fn loss(goal: &Goal<'_>) -> Option<String> {
    let before = tolerated(voters(goal.before()));
    let after = tolerated(voters(&goal.members));
    let gone = goal
        .gone()
        .map(|member| format!("node {} at {} leaves for good", member.id, member.address));
    let fewer = (after < before).then(|| {
        format!("the cluster will tolerate the failure of {after} of its voters, not {before}")
    });
    let all: Vec<String> = gone.chain(fewer).collect();
    (!all.is_empty()).then(|| all.join("; "))
}
