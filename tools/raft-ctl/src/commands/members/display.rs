//! Prints a membership change: the members and the fault tolerance before and after it.

use raft_ctl_core::commands::member_list::{member_role_name, members_json};
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{
    self, JSON_VERSION, Output, SUCCESS_STYLE, Table, WARNING_STYLE, styled,
};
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
    Completed(Index),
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
    progress: ChangeProgress,
    out: &mut Output,
) -> Result<(), CliError> {
    let voters_before = count_target_voters(target.current_members());
    let voters_after = count_target_voters(&target.members);
    let index = match progress {
        ChangeProgress::Planned | ChangeProgress::NothingToDo => target.base_index(),
        ChangeProgress::Started(index) | ChangeProgress::Completed(index) => index,
    };
    if out.is_json() {
        return out.print_json(&MembershipChangeJson {
            v: JSON_VERSION,
            outcome: "ok",
            dry_run: progress == ChangeProgress::Planned,
            changed: !target.is_reached(),
            done: matches!(progress, ChangeProgress::Completed(_) | ChangeProgress::NothingToDo),
            index: index.0,
            before: members_json(target.current_members()),
            after: members_json(&target.members),
            voters_before,
            voters_after,
            tolerated_before: fault_tolerance(voters_before),
            tolerated_after: fault_tolerance(voters_after),
            notes: &target.notes,
        });
    }
    if progress != ChangeProgress::NothingToDo {
        out.print_table(&build_table(target))?;
    }
    let index_text = output::format_count(index.0);
    let (label, suffix) = match progress {
        ChangeProgress::Planned => ("would change", String::new()),
        ChangeProgress::NothingToDo => ("nothing to do", String::new()),
        ChangeProgress::Started(_) => {
            ("begun", format!("  entry {index_text}; `raft-ctl members ls` shows the progress"))
        }
        ChangeProgress::Completed(_) => ("done", format!("  entry {index_text}")),
    };
    out.print_wrapped(
        &format!(
            "{}  {}{suffix}",
            styled(SUCCESS_STYLE, label),
            format_tolerance(voters_before, voters_after)
        ),
        2,
    )?;
    let even_voters_note = (voters_after > voters_before && voters_after.is_multiple_of(2)).then(|| {
        let odd_count = voters_after - 1;
        format!(
            "{voters_after} voters tolerate no more failures than {odd_count}; an odd number is \
             better"
        )
    });
    for note in target.notes.iter().chain(&even_voters_note) {
        out.print_wrapped(&format!("{} {note}", styled(WARNING_STYLE, "note:")), 2)?;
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
        let old_role = role_in(target.current_members());
        let new_role = role_in(&target.members);
        let style = (old_role != new_role).then_some(WARNING_STYLE);
        table.add_row(
            vec![member.id.to_string(), member.address.clone(), old_role, new_role],
            style,
        );
    }
    table
}

fn format_tolerance(voters_before: usize, voters_after: usize) -> String {
    let tolerance = format!("tolerates the failure of {}", fault_tolerance(voters_after));
    if voters_before == voters_after {
        format!("{voters_after} voters, {tolerance}")
    } else {
        format!(
            "{voters_before} voters -> {voters_after}, {tolerance} (before: {})",
            fault_tolerance(voters_before)
        )
    }
}

/// How many members are voters once any change in progress is complete.
pub(super) fn count_target_voters(members: &[MemberInfo]) -> usize {
    members.iter().filter(|member| member.standing.target_role() == Some(MemberRole::Voter)).count()
}
