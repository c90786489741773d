//! Prints a membership change: the members and the fault tolerance before and after it.

use raft_ctl_core::commands::member_list::{member_role_name, members_json};
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, GOOD, Output, Table, VERSION, WARN, styled};
use raft_model::{Index, MemberInfo, MemberRole};
use serde::Serialize;
use serde_json::Value;

use super::fault_tolerance;
use super::target::TargetMembership;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ChangeProgress {
    /// A dry run: nothing was changed.
    Planned,
    NothingToDo,
    /// The change is in progress; its first configuration entry has this index.
    Started(Index),
    /// The change is complete; its last configuration entry has this index.
    Done(Index),
}

#[derive(Serialize)]
struct MembershipChangeJson<'a> {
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

pub(super) fn print_change(
    target: &TargetMembership<'_>,
    outcome: ChangeProgress,
    out: &mut Output,
) -> Result<(), CliError> {
    let before = count_voters(target.current_members());
    let after = count_voters(&target.members);
    let index = match outcome {
        ChangeProgress::Planned | ChangeProgress::NothingToDo => target.base_index(),
        ChangeProgress::Started(index) | ChangeProgress::Done(index) => index,
    };
    if out.is_json() {
        return out.print_json(&MembershipChangeJson {
            v: VERSION,
            outcome: "ok",
            dry_run: outcome == ChangeProgress::Planned,
            changed: !target.is_reached(),
            done: matches!(outcome, ChangeProgress::Done(_) | ChangeProgress::NothingToDo),
            index: index.0,
            before: members_json(target.current_members()),
            after: members_json(&target.members),
            voters_before: before,
            voters_after: after,
            tolerated_before: fault_tolerance(before),
            tolerated_after: fault_tolerance(after),
            notes: &target.notes,
        });
    }
    if outcome != ChangeProgress::NothingToDo {
        out.print_table(&build_table(target))?;
    }
    let entry = output::format_count(index.0);
    let (label, suffix) = match outcome {
        ChangeProgress::Planned => ("would change", String::new()),
        ChangeProgress::NothingToDo => ("nothing to do", String::new()),
        ChangeProgress::Started(_) => {
            ("begun", format!("  entry {entry}; `raft-ctl members ls` shows the progress"))
        }
        ChangeProgress::Done(_) => ("done", format!("  entry {entry}")),
    };
    out.print_wrapped(
        &format!("{}  {}{suffix}", styled(GOOD, label), format_tolerance(before, after)),
        2,
    )?;
    let even_voters_note = (after > before && after.is_multiple_of(2)).then(|| {
        let odd_count = after - 1;
        format!(
            "{after} voters tolerate no more failures than {odd_count}; an odd number is better"
        )
    });
    for note in target.notes.iter().chain(&even_voters_note) {
        out.print_wrapped(&format!("{} {note}", styled(WARN, "note:")), 2)?;
    }
    Ok(())
}

fn build_table(target: &TargetMembership<'_>) -> Table {
    let mut table = Table::new(&["NODE", "ADDRESS", "BEFORE", "AFTER"]);
    let mut rows: Vec<&MemberInfo> =
        target.members.iter().chain(target.removed_members()).collect();
    rows.sort_by_key(|member| (member.id, member.incarnation));
    for member in rows {
        let role_in = |members: &[MemberInfo]| {
            let info = members.iter().find(|other| other.identity() == member.identity());
            info.map_or("-", |info| member_role_name(info.standing)).to_owned()
        };
        let before = role_in(target.current_members());
        let after = role_in(&target.members);
        let style = (before != after).then_some(WARN);
        table.add_row(vec![member.id.to_string(), member.address.clone(), before, after], style);
    }
    table
}

fn format_tolerance(before: usize, after: usize) -> String {
    let tolerance = format!("tolerates the failure of {}", fault_tolerance(after));
    if before == after {
        format!("{after} voters, {tolerance}")
    } else {
        format!("{before} voters -> {after}, {tolerance} (before: {})", fault_tolerance(before))
    }
}

/// How many members vote, or will vote once the change in progress is complete.
pub(super) fn count_voters(members: &[MemberInfo]) -> usize {
    members.iter().filter(|member| member.standing.target_role() == Some(MemberRole::Voter)).count()
}
