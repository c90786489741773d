//! The `run` and `replay` commands, which simulate a single seed.

use raft_sim::simulation::{RunReport, Scenario, run as run_simulation};

use super::output::{exit_code_after_print, json_string, json_string_array, print_lines};
use super::worker::{self, cpu_time_ms};
use super::{EXIT_OK, EXIT_VIOLATION, ReplayArgs, RunArgs, SOURCE_HASH, overrides_to_args};

/// Simulates a seed, prints a summary, and returns the exit code.
pub(super) fn run(args: &RunArgs) -> u8 {
    args.seed.warn_on_version_mismatch();
    let overrides = args.overrides.to_overrides();
    let scenario = Scenario::generate(args.seed.number, &overrides);
    let replay_command = rerun_command("replay", args.seed.number, &overrides_to_args(&overrides));
    let (seed, is_json) = (args.seed.number, args.json);
    worker::set_panic_reporter(move |message| {
        // If printing fails, the exit code still reports the violation.
        drop(if is_json {
            print_lines([format!(
                "{{\"seed\":{seed},\"tag\":\"{SOURCE_HASH}\",\"finding\":{}}}",
                json_string(message)
            )])
        } else {
            print_lines([format!("FOUND {message}\nreplay it with: {replay_command}")])
        });
    });
    let record_timeline = false;
    let report = run_simulation(&scenario, record_timeline);
    let print_result = if args.json {
        print_lines([format_json(&report)])
    } else {
        print_lines([format_header(&scenario), format_summary(&report)])
    };
    exit_code_after_print(print_result, exit_code(&report))
}

/// Like `run`, but also prints the timeline of the simulation's events.
pub(super) fn replay(args: &ReplayArgs) -> u8 {
    args.seed.warn_on_version_mismatch();
    let scenario = Scenario::generate(args.seed.number, &args.overrides.to_overrides());
    if let Err(error) = print_lines([format_header(&scenario)]) {
        return exit_code_after_print(Err(error), EXIT_OK);
    }
    worker::set_panic_reporter(|message| {
        let lines = raft_sim::simulation::take_timeline();
        // If printing fails, the exit code still reports the violation.
        drop(print_lines(lines.into_iter().chain([format!("FOUND {message}")])));
    });
    let record_timeline = true;
    let report = run_simulation(&scenario, record_timeline);
    // In the timeline, "  : " marks the nodes' own log lines.
    let should_print = |line: &&String| args.verbose || !line.contains("  : ");
    let lines = report.timeline.iter().filter(should_print);
    exit_code_after_print(print_lines(lines.chain([&format_summary(&report)])), exit_code(&report))
}

fn format_header(scenario: &Scenario) -> String {
    format!("seed {}@{SOURCE_HASH}: {scenario}", scenario.seed)
}

fn format_summary(report: &RunReport) -> String {
    let mut text = format!(
        "trace {:016x}, {} steps in {:.1} simulated s and {:.1} s of CPU time, {} entries \
         committed, {} calls completed\n",
        report.trace_hash,
        report.steps,
        report.simulated_time.as_secs_f64(),
        cpu_time_ms() as f64 / 1000.0,
        report.commit_count,
        report.response_count
    );
    for undecided in &report.undecided_checks {
        text += &format!("UNDECIDED {undecided}\n");
    }
    text + &match &report.violation {
        Some(violation) => format!("FOUND {violation}"),
        None if report.undecided_checks.is_empty() => "nothing was found".to_owned(),
        None => "nothing was found, but some checks are undecided".to_owned(),
    }
}

fn exit_code(report: &RunReport) -> u8 {
    if report.violation.is_some() { EXIT_VIOLATION } else { EXIT_OK }
}

/// Returns the command line that runs a seed again.
pub(super) fn rerun_command(command: &str, seed: u64, args: &[String]) -> String {
    let args: String = args.iter().map(|arg| format!(" {arg}")).collect();
    format!("raft-sim {command} --seed {seed}@{SOURCE_HASH}{args}")
}

fn format_json(report: &RunReport) -> String {
    let violation = report.violation.as_ref().map(|violation| json_string(&violation.to_string()));
    let found_at =
        report.violation.as_ref().map(|violation| format!("{:.6}", violation.at.as_secs_f64()));
    format!(
        "{{\"seed\":{},\"tag\":\"{SOURCE_HASH}\",\"trace\":\"{:016x}\",\"steps\":{},\"simulated_s\":{:.6},\"commits\":{},\"answered\":{},\"undecided\":{},\"finding\":{},\"found_at_s\":{}}}",
        report.seed,
        report.trace_hash,
        report.steps,
        report.simulated_time.as_secs_f64(),
        report.commit_count,
        report.response_count,
        json_string_array(&report.undecided_checks),
        violation.as_deref().unwrap_or("null"),
        found_at.as_deref().unwrap_or("null")
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_sim::simulation::Violation;

    use super::*;

    fn passing_report() -> RunReport {
        RunReport {
            seed: 7,
            trace_hash: 1,
            violation: None,
            undecided_checks: Vec::new(),
            steps: 2,
            simulated_time: Duration::from_secs(3),
            commit_count: 4,
            response_count: 5,
            markers: Default::default(),
            timeline: Vec::new(),
        }
    }

    #[test]
    fn undecided_checks_are_reported_but_do_not_fail() {
        let passing = passing_report();
        assert!(
            format_summary(&passing).ends_with("\nnothing was found"),
            "{}",
            format_summary(&passing)
        );
        let undecided = RunReport {
            undecided_checks: vec!["indexes, key \"k\"".to_owned()],
            ..passing_report()
        };
        let text = format_summary(&undecided);
        assert!(text.contains("UNDECIDED indexes, key \"k\"\n"), "{text}");
        assert!(text.ends_with("nothing was found, but some checks are undecided"), "{text}");
        assert_eq!(exit_code(&undecided), EXIT_OK);
        let json: serde_json::Value = serde_json::from_str(&format_json(&undecided)).unwrap();
        assert_eq!(json["undecided"][0], "indexes, key \"k\"");
    }

    #[test]
    fn violation_is_reported_and_sets_exit_code() {
        let violation = Violation { at: Duration::from_secs(2), text: "two leaders".to_owned() };
        let failing = RunReport { violation: Some(violation), ..passing_report() };
        assert!(
            format_summary(&failing).ends_with("FOUND at 2.000000 s: two leaders"),
            "{}",
            format_summary(&failing)
        );
        assert_eq!(exit_code(&failing), EXIT_VIOLATION);
        let json: serde_json::Value = serde_json::from_str(&format_json(&failing)).unwrap();
        assert_eq!(json["finding"], "at 2.000000 s: two leaders");
    }
}
