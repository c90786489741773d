//! The `explore` command, which model-checks a small cluster of consensus cores, and the `script`
//! command, which replays its traces.

use std::fs;
use std::path::Path;
use std::time::Instant;

use raft_sim::explore::{
    Counterexample, ExploreOptions, ExploreReport, NamedScope, Scope, explore as explore_one,
    predefined_scopes, run_script,
};
use serde_json::{Value, json};

use super::output::{exit_code_after_print, print_lines};
use super::{CommandResult, EXIT_OK, EXIT_VIOLATION, ExploreArgs, ScopeArgs, ScriptArgs};

/// The name of the scope that is built from a `--setup` script.
const CUSTOM_SCOPE_NAME: &str = "setup";

pub(super) fn explore(args: &ExploreArgs) -> CommandResult {
    if cfg!(panic = "abort") {
        let message = "this build aborts when the core panics, so it can't report the trace that \
                       led to the panic. Build one that unwinds: cargo build --profile sim -p \
                       raft-sim";
        return Err(message.to_owned());
    }
    let scopes = select_scopes(args)?;
    if args.list {
        let lines = scopes
            .iter()
            .map(|named_scope| format!("{:18} {}", named_scope.name, named_scope.description));
        return Ok(exit_code_after_print(print_lines(lines), EXIT_OK));
    }
    let (mut results, mut exit_code) = (Vec::new(), EXIT_OK);
    for NamedScope { name, scope, .. } in &scopes {
        let started_at = Instant::now();
        let print_progress = |report: &ExploreReport| {
            if !args.json && report.visited_states > 0 {
                eprintln!("{name}: {}", format_report(report, started_at));
            }
        };
        let result = explore_one(
            scope,
            &ExploreOptions { max_states: args.states, on_progress: &print_progress },
        );
        if args.json {
            results.push(result_to_json(name, &result));
        } else {
            let lines = match &result {
                Ok(report) => vec![format!("{name}: {}", format_report(report, started_at))],
                Err(Counterexample { message, script }) => {
                    vec![script.clone(), format!("{name}: FOUND {message}")]
                }
            };
            if let Err(error) = print_lines(lines) {
                return Ok(exit_code_after_print(Err(error), EXIT_OK));
            }
        }
        if result.is_err() {
            exit_code = EXIT_VIOLATION;
            break;
        }
    }
    Ok(exit_code_after_print(
        print_lines(args.json.then(|| json!({ "scopes": results }))),
        exit_code,
    ))
}

pub(super) fn run_script_file(args: &ScriptArgs) -> CommandResult {
    let result = run_script(&read_script(&args.file)?);
    let result = result.map_err(|error| format!("the script can't be run: {error}"))?;
    Ok(exit_code_after_print(print_lines([result.trim_end()]), EXIT_OK))
}

fn read_script(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("{} can't be read: {error}", path.display()))
}

fn select_scopes(args: &ExploreArgs) -> Result<Vec<NamedScope>, String> {
    let mut scopes = predefined_scopes();
    if let Some(file) = &args.setup {
        scopes = vec![NamedScope {
            name: CUSTOM_SCOPE_NAME,
            description: "",
            scope: Scope::with_setup(&read_script(file)?),
        }];
    }
    if let Some(unknown) =
        args.scopes.iter().find(|name| scopes.iter().all(|named_scope| named_scope.name != **name))
    {
        return Err(format!("there is no scope {unknown:?}: see raft-sim explore --list"));
    }
    scopes.retain(|named_scope| {
        args.scopes.is_empty() || args.scopes.iter().any(|name| name == named_scope.name)
    });
    for NamedScope { scope, .. } in &mut scopes {
        args.limits.apply_to(scope);
        scope.batch_messages |= args.together;
    }
    if let Some((name, error)) = scopes
        .iter()
        .find_map(|named_scope| Some((named_scope.name, named_scope.scope.validation_error()?)))
    {
        return Err(format!("{name} can't be explored: {error}"));
    }
    Ok(scopes)
}

impl ScopeArgs {
    /// Overrides the limits of `scope` that were given on the command line.
    fn apply_to(&self, scope: &mut Scope) {
        let limits = [
            (self.elections, &mut scope.max_elections),
            (self.closed_ports, &mut scope.max_closed_ports),
            (self.entries, &mut scope.max_entries),
            (self.losses, &mut scope.max_losses),
            (self.doubles, &mut scope.max_duplicates),
            (self.reorderings, &mut scope.max_reorderings),
            (self.heartbeats, &mut scope.max_heartbeats),
            (self.crashes, &mut scope.max_crashes),
            (self.reads, &mut scope.max_reads),
            (self.transfers, &mut scope.max_transfers),
            (self.changes, &mut scope.max_membership_changes),
            (self.stalls, &mut scope.max_stalls),
            (self.full_disks, &mut scope.max_full_disks),
            (self.snapshots, &mut scope.max_snapshots),
        ];
        for (override_value, limit) in limits {
            *limit = override_value.unwrap_or(*limit);
        }
        scope.recovery_interval = self.recovery.unwrap_or(scope.recovery_interval);
    }
}

fn format_report(report: &ExploreReport, started_at: Instant) -> String {
    let ExploreReport {
        reached_states,
        visited_states,
        transition_count,
        node_state_count,
        core_runs,
    } = report;
    let total_suffix =
        if report.is_complete() { String::new() } else { format!(" of at least {reached_states}") };
    format!(
        "{visited_states}{total_suffix} states, {transition_count} steps, {node_state_count} node \
         states, {core_runs} core runs, {:.1} s",
        started_at.elapsed().as_secs_f64()
    )
}

fn result_to_json(name: &str, result: &Result<ExploreReport, Counterexample>) -> Value {
    match result {
        Ok(report) => json!({
            "scope": name,
            "finding": null,
            "is_complete": report.is_complete(),
            "states": report.reached_states,
            "visited": report.visited_states,
            "steps": report.transition_count,
            "node_states": report.node_state_count,
            "core_runs": report.core_runs,
        }),
        Err(Counterexample { message, script }) => {
            json!({ "scope": name, "finding": message, "script": script })
        }
    }
}
