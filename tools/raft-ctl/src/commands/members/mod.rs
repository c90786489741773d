//! `members`: list and change the members of the cluster.

mod confirm;
mod follow;
mod goal;
mod identify;
mod ls;
mod show;

use raft_ctl_args::{ChangeOptions, MembersCommand};
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::explain;
use raft_ctl_core::output::Output;
use raft_model::{Configuration, MemberRole};
use raft_wire::Intent;

use self::goal::Goal;
use self::show::ChangeProgress;

pub(super) fn run(
    command: &MembersCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    if let MembersCommand::Ls = command {
        return ls::run(context, out);
    }
    let mut goal = Goal::ask(context)?;
    let (options, requested) = match command {
        MembersCommand::Ls => unreachable!("it changes nothing"),
        MembersCommand::Add(it) => (&it.options, goal.add(&it.nodes, it.learner_only)),
        MembersCommand::Promote(it) => (&it.options, goal.set_role(&it.nodes, MemberRole::Voter)),
        MembersCommand::Demote(it) => (&it.options, goal.set_role(&it.nodes, MemberRole::Learner)),
        MembersCommand::Remove(it) => (&it.options, goal.remove(&it.nodes)),
        MembersCommand::Replace(it) => (&it.options, goal.replace(&it.member, it.with.as_deref())),
        MembersCommand::Set(it) => (&it.options, goal.set(&it.voters, &it.learners)),
    };
    requested?;
    show::change(&goal, carry_out(&goal, options, context)?, out)?;
    Ok(Exit::Done)
}

fn carry_out(
    goal: &Goal<'_>,
    options: &ChangeOptions,
    context: &Context,
) -> Result<ChangeProgress, CliError> {
    if context.global.dry_run {
        return dry_run::permit(Intent::ChangeMembers, context).map(|()| ChangeProgress::Planned);
    }
    if goal.is_reached() {
        return Ok(ChangeProgress::NothingToDo);
    }
    confirm::ask(goal, context)?;
    let mut index = goal.expected();
    if !goal.is_under_way() {
        let members = Configuration::new(goal.members.clone());
        let begun = context.client().change_members(index, members);
        index = begun.map_err(|failure| explain::failed(&failure, context))?;
    }
    match options.no_wait {
        true => Ok(ChangeProgress::Begun(index)),
        false => follow::until_over(goal, index, context).map(ChangeProgress::Done),
    }
}

/// How many of this many voters may fail while the others still have a majority.
fn tolerated(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}
