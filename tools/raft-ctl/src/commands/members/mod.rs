//! `members`: list and change the members of the cluster.

mod confirm;
mod display;
mod identify;
mod ls;
mod target;
mod wait;

use raft_ctl_args::{MembersCommand, MembershipChangeOptions};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::Output;
use raft_model::{Configuration, MemberRole};
use raft_wire::IntendedAction;

use self::display::ChangeProgress;
use self::target::TargetMembership;

pub(super) fn run(
    command: &MembersCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    if let MembersCommand::Ls = command {
        return ls::run(context, out);
    }
    let mut target = TargetMembership::fetch(context)?;
    let (options, edit_result) = match command {
        MembersCommand::Ls => unreachable!("`members ls` is handled above"),
        MembersCommand::Add(args) => (&args.options, target.add(&args.nodes, args.learner_only)),
        MembersCommand::Promote(args) => {
            (&args.options, target.set_role(&args.nodes, MemberRole::Voter))
        }
        MembersCommand::Demote(args) => {
            (&args.options, target.set_role(&args.nodes, MemberRole::Learner))
        }
        MembersCommand::Remove(args) => (&args.options, target.remove(&args.nodes)),
        MembersCommand::Replace(args) => {
            (&args.options, target.replace(&args.member, args.with.as_deref()))
        }
        MembersCommand::Set(args) => {
            (&args.options, target.set_members(&args.voters, &args.learners))
        }
    };
    edit_result?;
    if let MembersCommand::Set(_) = command {
        confirm::require_consent_to_removals(&target, context)?;
    }
    display::print_change(&target, apply_change(&target, options, context)?, out)?;
    Ok(Exit::Success)
}

fn apply_change(
    target: &TargetMembership<'_>,
    options: &MembershipChangeOptions,
    context: &Context,
) -> Result<ChangeProgress, CliError> {
    if context.global.dry_run {
        return dry_run::check_permission(IntendedAction::ChangeMembers, context)
            .map(|()| ChangeProgress::Planned);
    }
    if target.is_reached() {
        return Ok(ChangeProgress::NothingToDo);
    }
    confirm::confirm_if_risky(target, context)?;
    let mut index = target.base_index();
    if !target.is_in_progress() {
        let configuration = Configuration::new(target.members.clone());
        let result = context.client().change_members(index, configuration);
        index = result.map_err(|error| diagnose::to_cli_error(&error, context))?;
    }
    if options.no_wait {
        Ok(ChangeProgress::Started(index))
    } else {
        wait::wait_for_completion(target, index, context).map(ChangeProgress::Completed)
    }
}

/// Returns how many voters can fail without the loss of quorum.
fn fault_tolerance(voter_count: usize) -> usize {
    voter_count.saturating_sub(1) / 2
}
