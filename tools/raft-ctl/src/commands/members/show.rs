//! Prints a change: the members before and after, and how many failures are tolerated.

use raft_node::model::{Index, MemberInfo, MemberRole};
use serde::Serialize;
use serde_json::Value;

use super::goal::Goal;
use super::tolerated;
use crate::commands::member_list::{member_role_name, members_json};
use crate::error::CliError;
use crate::output::{self, Align, Column, GOOD, Output, Table, VERSION, WARN, styled};

const COLUMNS: &[Column] = &[
    ("NODE", Align::Left),
    ("ADDRESS", Align::Left),
    ("BEFORE", Align::Left),
    ("AFTER", Align::Left),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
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

pub(super) fn change(goal: &Goal<'_>, outcome: Outcome, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return out.json(&object(goal, outcome));
    }
    if outcome != Outcome::NothingToDo {
        out.table(&table(goal))?;
    }
    let (before, after) = (voters(goal.before()), voters(goal.members()));
    let (word, rest) = match outcome {
        Outcome::Planned => (styled(GOOD, "would change"), String::new()),
        Outcome::NothingToDo => (styled(GOOD, "nothing to do"), String::new()),
        Outcome::Begun(index) => {
            let index = output::count(index.0);
            (styled(GOOD, "begun"), format!("  entry {index}; `raft-ctl members ls` shows how far"))
        }
        Outcome::Done(index) => {
            (styled(GOOD, "done"), format!("  entry {}", output::count(index.0)))
        }
    };
    out.words(&format!("{word}  {}{rest}", tolerance(before, after)), 2)?;
    for note in goal.notes() {
        out.words(&format!("{} {note}", styled(WARN, "note:")), 2)?;
    }
    if after > before && after % 2 == 0 {
        let text = format!(
            "{} {after} voters tolerate no more failures than {}; an odd number is better",
            styled(WARN, "note:"),
            after - 1
        );
        out.words(&text, 2)?;
    }
    Ok(())
}

fn object<'a>(goal: &'a Goal<'_>, outcome: Outcome) -> ChangeObject<'a> {
    let (before, after) = (voters(goal.before()), voters(goal.members()));
    let index = match outcome {
        Outcome::Planned | Outcome::NothingToDo => goal.expected(),
        Outcome::Begun(index) | Outcome::Done(index) => index,
    };
    ChangeObject {
        v: VERSION,
        outcome: "ok",
        dry_run: outcome == Outcome::Planned,
        changed: !goal.is_reached(),
        done: matches!(outcome, Outcome::Done(_) | Outcome::NothingToDo),
        index: index.0,
        before: members_json(goal.before()),
        after: members_json(goal.members()),
        voters_before: before,
        voters_after: after,
        tolerated_before: tolerated(before),
        tolerated_after: tolerated(after),
        notes: goal.notes(),
    }
}

fn table(goal: &Goal<'_>) -> Table {
    let mut table = Table::new(COLUMNS);
    let mut all: Vec<&MemberInfo> = goal.members().iter().collect();
    let is_new =
        |member: &MemberInfo| !goal.members().iter().any(|it| it.identity() == member.identity());
    all.extend(goal.before().iter().filter(|member| is_new(member)));
    all.sort_by_key(|member| (member.id, member.incarnation));
    for member in all {
        let role = |members: &[MemberInfo]| {
            let found = members.iter().find(|it| it.identity() == member.identity());
            found.map_or("-", |it| member_role_name(it.standing)).to_owned()
        };
        let (before, after) = (role(goal.before()), role(goal.members()));
        let style = (before != after).then_some(WARN);
        table.row(vec![member.id.to_string(), member.address.clone(), before, after], style);
    }
    table
}

fn tolerance(before: usize, after: usize) -> String {
    let goes_on = format!("tolerates the failure of {}", tolerated(after));
    match before == after {
        true => format!("{after} voters, {goes_on}"),
        false => {
            format!("{before} voters -> {after}, {goes_on} (before: {})", tolerated(before))
        }
    }
}

/// How many members vote, or will vote once the change in progress is complete.
pub(super) fn voters(members: &[MemberInfo]) -> usize {
    members.iter().filter(|member| member.standing.goal() == Some(MemberRole::Voter)).count()
}
