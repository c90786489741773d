//! Plans and surveys as text.

use raft_ctl_args::PlanArgs;

use super::plan::{Kept, Plan};
use super::survivor::{MemberRecord, Survivor};
use crate::error::CliError;
use crate::log_time;
use crate::output::{self, BAD, BOLD, GOOD, Output, Table, WARN, styled};

const COLUMNS: &[&str] =
    &["NODE", "ADDRESS", ">LAST ENTRY", "LOG TIME", ">SNAPSHOT", ">TERM", ">VOTE", ">STARTS", ""];

pub(super) fn survivor(one: &Survivor, out: &mut Output) -> Result<(), CliError> {
    out.line(styled(BOLD, format!("node {}", one.node)))?;
    out.line(format!("  incarnation  {}", one.incarnation))?;
    out.line(format!("  cluster      {} epoch {}", one.cluster, one.epoch))?;
    let vote = one.voted_for.map_or("nobody".to_owned(), |node| format!("node {node}"));
    out.line(format!("  term         {}, voted for {vote}, {} starts", one.term, one.boot))?;
    let time = output::wall_time(one.last_time_nanoseconds);
    out.line(format!("  last entry   {} at log time {time}", one.last))?;
    let snapshot = one
        .newest_snapshot()
        .map_or("none".to_owned(), |place| format!("{place}; entries up to there were committed"));
    out.line(format!("  snapshot     {snapshot}"))?;
    out.line(format!("  members      as of entry {}", output::count(one.configuration_index)))?;
    members(&one.seats, out)?;
    out.flush()?;
    log_time::compare_entry(one.last.index, one.last_time_nanoseconds);
    Ok(())
}

fn members(members: &[MemberRecord], out: &mut Output) -> Result<(), CliError> {
    for member in members {
        let absent = if member.incarnation.is_none() { ", absent" } else { "" };
        out.line(format!("    {:<5}  {}  {}{absent}", member.id, member.address, member.standing))?;
    }
    Ok(())
}

pub(super) fn plan(plan: &Plan, args: &PlanArgs, out: &mut Output) -> Result<(), CliError> {
    let hash = plan.hash();
    out.line(styled(BOLD, format!("plan {hash}")))?;
    let Plan { cluster, epoch_before, epoch, term, .. } = plan;
    let epochs = format!("epoch {epoch_before} ends, epoch {epoch} begins in term {term}");
    out.words(&format!("cluster {cluster}: {epochs}"), 2)?;
    out.line("")?;
    out.line("kept, as the only voters:")?;
    let mut table = Table::new(COLUMNS);
    for kept in &plan.survivors {
        table.row(row(plan, kept), None);
    }
    out.table(&table)?;
    out.line("")?;
    out.line("given up for good:")?;
    members(&plan.given_up, out)?;
    if !plan.left_out.is_empty() {
        let nodes = joined(&plan.left_out, ", ");
        out.line(format!("    left out, though their directories were given: {nodes}"))?;
    }
    out.line("")?;
    for line in consequences(plan) {
        out.words(&line, 8)?;
    }
    out.line("")?;
    if plan.may_lose {
        out.words(&archive_advice(plan), 7)?;
    }
    out.words(&format!("next: raft-ctl recover apply --plan {hash} {}", rest(args)), 6)?;
    out.flush()?;
    log_time::compare_entry(plan.last.index, plan.last_time_nanoseconds);
    Ok(())
}

fn row(plan: &Plan, kept: &Kept) -> Vec<String> {
    let address = plan.seats.iter().find(|member| member.id == kept.node);
    let note = if kept.node == plan.base {
        "the others take over its log".to_owned()
    } else if kept.common.is_none() {
        "gets a snapshot and later entries".to_owned()
    } else {
        format!("gets {}", output::counted(kept.behind(plan), "entry", "entries"))
    };
    vec![
        kept.node.to_string(),
        address.map(|member| member.address.clone()).unwrap_or_default(),
        kept.last.to_string(),
        output::wall_time(kept.last_time_nanoseconds),
        kept.snapshot.map_or("-".to_owned(), |place| place.to_string()),
        kept.term.to_string(),
        kept.voted_for.map_or("-".to_owned(), |node| node.to_string()),
        kept.boot.to_string(),
        note,
    ]
}

/// What happens to the data, one sentence each.
fn consequences(plan: &Plan) -> Vec<String> {
    let base = plan.base;
    let last = output::count(plan.last.index);
    let stays = styled(GOOD, "kept  ");
    let gone = styled(WARN, "gone  ");
    let mut lines = vec![format!(
        "{stays}  all entries of node {base}, up to {last}, count as committed from now on"
    )];
    if plan.committed < plan.last.index {
        let unsure = styled(WARN, "unsure");
        let first = output::count(plan.committed + 1);
        lines.push(format!(
            "{unsure}  entries {first}..{last} may or may not have been committed: the disk doesn't \
             say. A request whose outcome was \"unknown\" may turn out to be done"
        ));
    }
    for kept in &plan.survivors {
        let node = kept.node;
        if let Some((first, last)) = kept.replaced() {
            let first = output::count(first);
            let last = output::count(last);
            lines.push(format!(
                "{gone}  entries {first}..{last} of node {node} are replaced by those of node \
                 {base}; they were never committed"
            ));
        }
        if kept.torn_bytes > 0 {
            let bytes = output::count(kept.torn_bytes);
            lines.push(format!(
                "{gone}  {bytes} bytes of an unfinished block at the end of node {node}'s log; they \
                 were never acknowledged"
            ));
        }
    }
    let time = output::wall_time(plan.last_time_nanoseconds);
    lines.push(match plan.may_lose {
        true => format!(
            "{}  everything that was acknowledged after entry {last} (log time {time}): the lost \
             nodes could commit it without the others, and no directory here shows it",
            styled(BAD, "lost  ")
        ),
        false => format!(
            "{}  nothing that was acknowledged: every majority included a surviving node",
            styled(GOOD, "lost  ")
        ),
    });
    let voters = plan.seats.len();
    lines.push(format!(
        "then    {voters} {}, of which {} may fail; add members as soon as you can",
        if voters == 1 { "voter" } else { "voters" },
        (voters - 1) / 2
    ));
    lines
}

/// An archiver may have fetched entries that no survivor has received.
fn archive_advice(plan: &Plan) -> String {
    format!(
        "first: if you have a continuous backup, run `raft-ctl backup ls TARGET`. If the archive ends \
         after entry {}, or in a term after {}, it has writes that this plan loses: restore it \
         instead, as docs/lost-majority.md says",
        plan.last.index, plan.last.term
    )
}

/// The further arguments of the next command.
fn rest(args: &PlanArgs) -> String {
    let quoted = |path: &std::path::Path| output::shell_quoted(path.as_os_str().as_encoded_bytes());
    if args.survivors.iter().all(|path| path.is_dir()) {
        let keep = joined(&args.keep, ",");
        let keep = if keep.is_empty() { keep } else { format!("--keep {keep} ") };
        let dirs: Vec<String> = args.survivors.iter().map(|path| quoted(path)).collect();
        return format!("{keep}{}", dirs.join(" "));
    }
    match &args.save {
        Some(path) => format!("--from {} DIR, on the host of each node", quoted(path)),
        None => {
            "--from FILE DIR, on the host of each node; --save FILE writes that file".to_owned()
        }
    }
}

/// What is left to do after the plan was carried out here.
pub(super) fn next(plan: &Plan, missing: &[u16], out: &mut Output) -> Result<(), CliError> {
    let all: Vec<u16> = plan.seats.iter().map(|member| member.id).collect();
    let text = match missing.is_empty() {
        true => format!("next: start raft on {}, then `raft-ctl status`", listed(&all)),
        false => format!(
            "next: the same command with --from, on {}; start the nodes when all are done",
            listed(missing)
        ),
    };
    out.words(&text, 6)
}

fn listed(nodes: &[u16]) -> String {
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, joined(nodes, " and "))
}

fn joined(nodes: &[u16], between: &str) -> String {
    nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(between)
}
