//! Asks for confirmation before a change that removes members or lowers the fault tolerance.

use std::io::{self, IsTerminal};

use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::input;

use super::display::count_target_voters;
use super::fault_tolerance;
use super::target::TargetMembership;

/// Prompts for confirmation if the change removes members permanently or lowers the fault
/// tolerance.
pub(super) fn confirm_if_risky(
    target: &TargetMembership<'_>,
    context: &Context,
) -> Result<(), CliError> {
    describe_risks(target).map_or(Ok(()), |risks| input::confirm(&risks, context))
}

/// Fails if `members set` would remove members, and nobody can be asked. The command doesn't name
/// those members, so a script's unset variable or outdated list would remove them unnoticed.
pub(super) fn require_consent_to_removals(
    target: &TargetMembership<'_>,
    context: &Context,
) -> Result<(), CliError> {
    let can_prompt = io::stdin().is_terminal() && io::stderr().is_terminal();
    if can_prompt || context.global.yes || context.global.dry_run || target.is_in_progress() {
        return Ok(());
    }
    let removals: Vec<String> = describe_removals(target).collect();
    if removals.is_empty() {
        return Ok(());
    }
    Err(CliError::usage("`members set` needs --yes to remove the members that it doesn't list")
        .details(removals)
        .hint("list them too, or add --yes; nothing was changed"))
}

fn describe_removals(target: &TargetMembership<'_>) -> impl Iterator<Item = String> {
    target.removed_members().map(|member| {
        format!("node {} at {} would be removed permanently", member.id, member.address)
    })
}

/// Describes the removals and the loss of fault tolerance that the change causes, if any.
fn describe_risks(target: &TargetMembership<'_>) -> Option<String> {
    let tolerance_before = fault_tolerance(count_target_voters(target.current_members()));
    let tolerance_after = fault_tolerance(count_target_voters(&target.members));
    let reduced_tolerance = (tolerance_after < tolerance_before).then(|| {
        format!(
            "the cluster would tolerate the failure of {tolerance_after} of its voters, not \
             {tolerance_before}"
        )
    });
    let risks: Vec<String> = describe_removals(target).chain(reduced_tolerance).collect();
    (!risks.is_empty()).then(|| risks.join("; "))
}
