//! Prints a change: the members before and after, and how many failures are tolerated.

use raft_ctl_core::commands::member_list::{member_role_name, members_json};
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, GOOD, Output, Table, VERSION, WARN, styled};
use raft_model::{Index, MemberInfo, MemberRole};
use serde::Serialize;
use serde_json::Value;

use super::goal::Goal;
use super::tolerated;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ChangeProgress {
    /// A dry run: nothing was changed.
    Planned,
    NothingToDo,
    /// The cluster is making the change; its first configuration has this index.
    Begun(Index),
    /// The change is complete; its last configuration has this index.
    Done(Index),
}

#[derive(Serialize)]
struct ChangeObject<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    changed: bool,
    done: bool,
    index: u64,
    before: Value,
    after: Value,
    voters_before: usize,
    voters_after: usize,
    tolerated_before: usize,
    tolerated_after: usize,
    notes: &'a [String],
}

pub(super) fn change(
    goal: &Goal<'_>,
    outcome: ChangeProgress,
    out: &mut Output,
) -> Result<(), CliError> {
    let before = voters(goal.before());
    let after = voters(&goal.members);
    let index = match outcome {
        ChangeProgress::Planned | ChangeProgress::NothingToDo => goal.expected(),
        ChangeProgress::Begun(index) | ChangeProgress::Done(index) => index,
    };
    if out.is_json() {
        return out.json(&ChangeObject {
            v: VERSION,
            outcome: "ok",
            dry_run: outcome == ChangeProgress::Planned,
            changed: !goal.is_reached(),
            done: matches!(outcome, ChangeProgress::Done(_) | ChangeProgress::NothingToDo),
            index: index.0,
            before: members_json(goal.before()),
            after: members_json(&goal.members),
            voters_before: before,
            voters_after: after,
            tolerated_before: tolerated(before),
            tolerated_after: tolerated(after),
            notes: &goal.notes,
        });
    }
    if outcome != ChangeProgress::NothingToDo {
        out.table(&table(goal))?;
    }
    let entry = output::count(index.0);
    let (word, rest) = match outcome {
        ChangeProgress::Planned => ("would change", String::new()),
        ChangeProgress::NothingToDo => ("nothing to do", String::new()),
        ChangeProgress::Begun(_) => {
            ("begun", format!("  entry {entry}; `raft-ctl members ls` shows how far"))
        }
        ChangeProgress::Done(_) => ("done", format!("  entry {entry}")),
    };
    out.words(&format!("{}  {}{rest}", styled(GOOD, word), tolerance(before, after)), 2)?;
    let even = (after > before && after.is_multiple_of(2)).then(|| {
        let fewer = after - 1;
        format!("{after} voters tolerate no more failures than {fewer}; an odd number is better")
    });
    for note in goal.notes.iter().chain(&even) {
        out.words(&format!("{} {note}", styled(WARN, "note:")), 2)?;
    }
    Ok(())
}

fn table(goal: &Goal<'_>) -> Table {
    let mut table = Table::new(&["NODE", "ADDRESS", "BEFORE", "AFTER"]);
    let mut all: Vec<&MemberInfo> = goal.members.iter().chain(goal.gone()).collect();
    all.sort_by_key(|member| (member.id, member.incarnation));
    for member in all {
        let role = |members: &[MemberInfo]| {
            let found = members.iter().find(|other| other.identity() == member.identity());
            found.map_or("-", |found| member_role_name(found.standing)).to_owned()
        };
        let before = role(goal.before());
        let after = role(&goal.members);
        let style = (before != after).then_some(WARN);
        table.row(vec![member.id.to_string(), member.address.clone(), before, after], style);
    }
    table
}

fn tolerance(before: usize, after: usize) -> String {
    let goes_on = format!("tolerates the failure of {}", tolerated(after));
    match before == after {
        true => format!("{after} voters, {goes_on}"),
        false => format!("{before} voters -> {after}, {goes_on} (before: {})", tolerated(before)),
    }
}

/// How many members vote, or will vote once the change in progress is complete.
pub(super) fn voters(members: &[MemberInfo]) -> usize {
    members.iter().filter(|member| member.standing.goal() == Some(MemberRole::Voter)).count()
}
