//! Asks for confirmation before a change that removes members or lowers the fault tolerance.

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

/// Describes the removals and the loss of fault tolerance that the change causes, if any.
fn describe_risks(target: &TargetMembership<'_>) -> Option<String> {
    let tolerance_before = fault_tolerance(count_target_voters(target.current_members()));
    let tolerance_after = fault_tolerance(count_target_voters(&target.members));
    let removals = target.removed_members().map(|member| {
        format!("node {} at {} will be removed permanently", member.id, member.address)
    });
    let reduced_tolerance = (tolerance_after < tolerance_before).then(|| {
        format!(
            "the cluster will tolerate the failure of {tolerance_after} of its voters, not \
             {tolerance_before}"
        )
    });
    let risks: Vec<String> = removals.chain(reduced_tolerance).collect();
    (!risks.is_empty()).then(|| risks.join("; "))
}
