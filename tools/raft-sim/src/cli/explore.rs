//! Explores every state of a small cluster of consensus cores.

use std::fs;
use std::path::Path;
use std::time::Instant;

use raft_sim::explore::{
    Finding, Limits, Named, Report, Scope, explore as explore_one, named, run_script,
};
use serde_json::{Value, json};

use super::output::{say, written};
use super::{Code, ExploreArgs, FINDING, FINE, ScopeArgs, ScriptArgs};

/// The name of a scope that begins with a script of the user's.
const OWN: &str = "setup";

pub(super) fn explore(args: &ExploreArgs) -> Code {
    if cfg!(panic = "abort") {
        let text = "this build ends when the core panics, so it can't say how that came about. \
                    Build another one: cargo build --profile sim -p raft-sim";
        return Err(text.to_owned());
    }
    let scopes = chosen(args)?;
    if args.list {
        let lines = scopes.iter().map(|it| format!("{:18} {}", it.name, it.about));
        return Ok(written(say(lines), FINE));
    }
    let (mut results, mut code) = (Vec::new(), FINE);
    for Named { name, scope, .. } in &scopes {
        let begun = Instant::now();
        let progress = |report: &Report| {
            if !args.json && report.visited > 0 {
                eprintln!("{name}: {}", as_text(report, begun));
            }
        };
        let result = explore_one(scope, &Limits { states: args.states, progress: &progress });
        if args.json {
            results.push(as_json(name, &result));
        } else {
            let lines = match &result {
                Ok(report) => vec![format!("{name}: {}", as_text(report, begun))],
                Err(Finding { text, script }) => {
                    vec![script.clone(), format!("{name}: FOUND {text}")]
                }
            };
            if let Err(error) = say(lines) {
                return Ok(written(Err(error), FINE));
            }
        }
        if result.is_err() {
            code = FINDING;
            break;
        }
    }
    Ok(written(say(args.json.then(|| json!({ "scopes": results }))), code))
}

pub(super) fn script(args: &ScriptArgs) -> Code {
    let result = run_script(&read(&args.file)?);
    let result = result.map_err(|problem| format!("the script can't be run: {problem}"))?;
    Ok(written(say([result.trim_end()]), FINE))
}

fn read(file: &Path) -> Result<String, String> {
    fs::read_to_string(file).map_err(|error| format!("{} can't be read: {error}", file.display()))
}

fn chosen(args: &ExploreArgs) -> Result<Vec<Named>, String> {
    let mut scopes = named();
    if let Some(file) = &args.setup {
        scopes = vec![Named { name: OWN, about: "", scope: Scope::after(&read(file)?) }];
    }
    if let Some(unknown) = args.scopes.iter().find(|name| scopes.iter().all(|it| it.name != **name))
    {
        return Err(format!("there is no scope {unknown:?}: see raft-sim explore --list"));
    }
    scopes.retain(|it| args.scopes.is_empty() || args.scopes.iter().any(|name| name == it.name));
    for Named { scope, .. } in &mut scopes {
        args.limits.replace(scope);
        scope.together |= args.together;
    }
    if let Some((name, problem)) = scopes.iter().find_map(|it| Some((it.name, it.scope.problem()?)))
    {
        return Err(format!("{name} can't be explored: {problem}"));
    }
    Ok(scopes)
}

impl ScopeArgs {
    /// Replaces the limits that were given.
    fn replace(&self, scope: &mut Scope) {
        let limits = [
            (self.elections, &mut scope.elections),
            (self.closed_ports, &mut scope.closed_ports),
            (self.entries, &mut scope.entries),
            (self.losses, &mut scope.losses),
            (self.doubles, &mut scope.doubles),
            (self.reorderings, &mut scope.reorderings),
            (self.heartbeats, &mut scope.heartbeats),
            (self.crashes, &mut scope.crashes),
            (self.reads, &mut scope.reads),
            (self.transfers, &mut scope.transfers),
            (self.changes, &mut scope.changes),
            (self.stalls, &mut scope.stalls),
            (self.full_disks, &mut scope.full_disks),
            (self.snapshots, &mut scope.snapshots),
        ];
        for (given, limit) in limits {
            *limit = given.unwrap_or(*limit);
        }
        scope.recovery = self.recovery.unwrap_or(scope.recovery);
    }
}

fn as_text(report: &Report, begun: Instant) -> String {
    let Report { states, visited, steps, node_states, core_runs } = report;
    let of = if report.is_complete() { String::new() } else { format!(" of at least {states}") };
    format!(
        "{visited}{of} states, {steps} steps, {node_states} states of single nodes, {core_runs} \
         runs of the core, {:.1} s",
        begun.elapsed().as_secs_f64()
    )
}

fn as_json(name: &str, result: &Result<Report, Finding>) -> Value {
    match result {
        Ok(report) => json!({
            "scope": name,
            "finding": null,
            "is_complete": report.is_complete(),
            "states": report.states,
            "visited": report.visited,
            "steps": report.steps,
            "node_states": report.node_states,
            "core_runs": report.core_runs,
        }),
        Err(Finding { text, script }) => {
            json!({ "scope": name, "finding": text, "script": script })
        }
    }
}
