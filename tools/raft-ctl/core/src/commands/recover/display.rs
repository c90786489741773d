//! Prints the plans for recovering a cluster that has lost its majority, and the summaries of
//! surviving data directories, as text. The plan's `base` is the survivor whose log the others
//! adopt, `seats` are the new members, and `given_up` are the removed ones.
//!
//! The number passed to `print_wrapped` is the indent of continuation lines.

use raft_ctl_args::RecoverPlanArgs;

use super::plan::{RecoveryPlan, RetainedNode};
use super::survivor::{MemberRecord, Survivor};
use crate::error::CliError;
use crate::log_time;
use crate::output::{self, BOLD, ERROR_STYLE, Output, SUCCESS_STYLE, Table, WARNING_STYLE, styled};

/// A leading `>` aligns a column to the right. The last column holds a note.
const COLUMNS: &[&str] =
    &["NODE", "ADDRESS", ">LAST ENTRY", "LOG TIME", ">SNAPSHOT", ">TERM", ">VOTE", ">STARTS", ""];

pub(super) fn print_survivor(survivor: &Survivor, out: &mut Output) -> Result<(), CliError> {
    out.print_line(styled(BOLD, format!("node {}", survivor.node)))?;
    out.print_line(format!("  incarnation  {}", survivor.incarnation))?;
    out.print_line(format!("  cluster      {} epoch {}", survivor.cluster, survivor.epoch))?;
    let vote = survivor.voted_for.map_or("nobody".to_owned(), |node| format!("node {node}"));
    out.print_line(format!(
        "  term         {}, voted for {vote}, {}",
        survivor.term,
        output::pluralize(survivor.boot, "start", "starts")
    ))?;
    let time = output::format_wall_time(survivor.last_time_nanoseconds);
    out.print_line(format!("  last entry   {} at log time {time}", survivor.last))?;
    let snapshot = survivor.newest_snapshot().map_or("none".to_owned(), |position| {
        format!("{position}; entries up to there were committed")
    });
    out.print_line(format!("  snapshot     {snapshot}"))?;
    out.print_line(format!(
        "  members      as of entry {}",
        output::format_count(survivor.configuration_index)
    ))?;
    print_members(&survivor.seats, out)?;
    out.flush()?;
    log_time::report_entry_skew(survivor.last.index, survivor.last_time_nanoseconds);
    Ok(())
}

fn print_members(members: &[MemberRecord], out: &mut Output) -> Result<(), CliError> {
    for member in members {
        let absent = if member.incarnation.is_none() { ", absent" } else { "" };
        out.print_line(format!(
            "    {:<5}  {}  {}{absent}",
            member.id, member.address, member.standing
        ))?;
    }
    Ok(())
}

pub(super) fn print_plan(
    plan: &RecoveryPlan,
    args: &RecoverPlanArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let hash = plan.hash();
    out.print_line(styled(BOLD, format!("plan {hash}")))?;
    let RecoveryPlan { cluster, epoch_before, epoch, term, .. } = plan;
    let epochs = format!("epoch {epoch_before} ends, epoch {epoch} begins in term {term}");
    out.print_wrapped(&format!("cluster {cluster}: {epochs}"), 2)?;
    out.print_line("")?;
    out.print_line("kept, as the only voters:")?;
    let mut table = Table::new(COLUMNS);
    for retained in &plan.survivors {
        table.add_row(node_row(plan, retained), None);
    }
    out.print_table(&table)?;
    out.print_line("")?;
    out.print_line("permanently removed:")?;
    print_members(&plan.given_up, out)?;
    if !plan.left_out.is_empty() {
        let nodes = join_ids(&plan.left_out, ", ");
        out.print_line(format!("    left out, though their directories were given: {nodes}"))?;
    }
    out.print_line("")?;
    for line in describe_consequences(plan) {
        out.print_wrapped(&line, 8)?;
    }
    out.print_line("")?;
    if plan.may_lose {
        out.print_wrapped(&archive_advice(plan), 7)?;
    }
    out.print_line(format!(
        "next: raft-ctl recover apply --plan {hash} {}",
        format_apply_args(args)
    ))?;
    out.flush()?;
    log_time::report_entry_skew(plan.last.index, plan.last_time_nanoseconds);
    Ok(())
}

fn node_row(plan: &RecoveryPlan, retained: &RetainedNode) -> Vec<String> {
    let record = plan.seats.iter().find(|member| member.id == retained.node);
    // `common` is the last index that the node's log shares with the base's log.
    let note = if retained.node == plan.base {
        "the others take over its log".to_owned()
    } else if retained.common.is_none() {
        "gets a snapshot and later entries".to_owned()
    } else {
        format!("gets {}", output::pluralize(retained.entries_behind(plan), "entry", "entries"))
    };
    vec![
        retained.node.to_string(),
        record.map(|member| member.address.clone()).unwrap_or_default(),
        retained.last.to_string(),
        output::format_wall_time(retained.last_time_nanoseconds),
        retained.snapshot.map_or("-".to_owned(), |position| position.to_string()),
        retained.term.to_string(),
        retained.voted_for.map_or("-".to_owned(), |node| node.to_string()),
        retained.boot.to_string(),
        note,
    ]
}

/// Describes the plan's effects on the data, one sentence per effect.
pub(super) fn describe_consequences(plan: &RecoveryPlan) -> Vec<String> {
    let base = plan.base;
    let last = output::format_count(plan.last.index);
    let kept_label = styled(SUCCESS_STYLE, "kept  ");
    let gone_label = styled(WARNING_STYLE, "gone  ");
    let mut lines = vec![format!(
        "{kept_label}  all entries of node {base}, up to {last}, count as committed from now on"
    )];
    if plan.committed < plan.last.index {
        let unsure_label = styled(WARNING_STYLE, "unsure");
        let first = output::format_count(plan.committed + 1);
        lines.push(format!(
            "{unsure_label}  entries {first}..{last} may or may not have been committed: the disk \
             doesn't say. A request whose outcome was \"unknown\" may turn out to be done"
        ));
    }
    // A lost majority can commit an entry although a survivor has a later term at its index
    // (figure 8 of the Raft paper).
    let replaced_fate = if plan.may_lose {
        "the lost nodes may have committed them"
    } else {
        "they were never committed"
    };
    for retained in &plan.survivors {
        let node = retained.node;
        if let Some((first, last)) = retained.replaced_range() {
            let first = output::format_count(first);
            let last = output::format_count(last);
            lines.push(format!(
                "{gone_label}  entries {first}..{last} of node {node} are replaced by those of \
                 node {base}; {replaced_fate}"
            ));
        }
        if retained.torn_bytes > 0 {
            let bytes = output::format_count(retained.torn_bytes);
            lines.push(format!(
                "{gone_label}  {bytes} bytes of an unfinished block at the end of node {node}'s \
                 log; they were never acknowledged"
            ));
        }
    }
    let time = output::format_wall_time(plan.last_time_nanoseconds);
    lines.push(if plan.may_lose {
        format!(
            "{}  every acknowledged write that node {base} lacks, such as all after entry {last} \
             (log time {time}): the lost nodes could commit writes without the others",
            styled(ERROR_STYLE, "lost  ")
        )
    } else {
        format!(
            "{}  nothing that was acknowledged: every majority included a surviving node",
            styled(SUCCESS_STYLE, "lost  ")
        )
    });
    let voter_count = plan.seats.len();
    lines.push(format!(
        "then    {voter_count} {}, of which {} may fail; add members as soon as you can",
        if voter_count == 1 { "voter" } else { "voters" },
        (voter_count - 1) / 2
    ));
    lines
}

/// Advises checking the archive first, since an archiver may have fetched entries that no survivor
/// received.
fn archive_advice(plan: &RecoveryPlan) -> String {
    format!(
        "first: if you have a continuous backup, run `raft-ctl backup ls TARGET`. If the archive \
         ends after entry {}, or in a term after {}, it has writes that this plan loses: restore \
         it instead, as docs/guide/how-to/recovery.md says",
        plan.last.index, plan.last.term
    )
}

/// Returns the remaining arguments of the suggested `recover apply` command.
fn format_apply_args(args: &RecoverPlanArgs) -> String {
    let quote = output::shell_quote_path;
    if args.survivors.iter().all(|path| path.is_dir()) {
        let keep = join_ids(&args.keep, ",");
        let keep = if keep.is_empty() { keep } else { format!("--keep {keep} ") };
        let dirs: Vec<String> = args.survivors.iter().map(|path| quote(path)).collect();
        return format!("{keep}{}", dirs.join(" "));
    }
    match &args.save {
        Some(path) => format!("--from {} DIR, on the host of each node", quote(path)),
        None => {
            "--from FILE DIR, on the host of each node; --save FILE writes that file".to_owned()
        }
    }
}

/// Prints what remains to be done after the plan was applied on this host.
pub(super) fn print_next_steps(
    plan: &RecoveryPlan,
    missing_nodes: &[u16],
    out: &mut Output,
) -> Result<(), CliError> {
    let node_ids: Vec<u16> = plan.seats.iter().map(|member| member.id).collect();
    let text = if missing_nodes.is_empty() {
        format!("next: start raft on {}, then `raft-ctl status`", format_node_list(&node_ids))
    } else {
        format!(
            "next: the same command with --from, on {}; start the nodes when all are done",
            format_node_list(missing_nodes)
        )
    };
    out.print_wrapped(&text, 6)
}

fn format_node_list(nodes: &[u16]) -> String {
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, join_ids(nodes, " and "))
}

fn join_ids(nodes: &[u16], separator: &str) -> String {
    nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(separator)
}
