//! The `shrink` command, which searches for a smaller simulation in which a seed still fails in the
//! same way.

use std::io;
use std::time::Duration;

use raft_sim::simulation::{Fault, Scenario, ScenarioOverrides};

use super::output::{exit_code_after_print, json_string, json_string_array, print_lines};
use super::run::rerun_command;
use super::subprocess::{SeedFailure, run_in_subprocess};
use super::{CommandResult, EXIT_OK, EXIT_VIOLATION, RunArgs, SOURCE_HASH, overrides_to_args};

/// The minimum duration to try, unless a shorter one still covers the time of the failure.
const MIN_DURATION: Duration = Duration::from_millis(100);

/// The maximum number of simulations to try.
const MAX_ATTEMPTS: u32 = 200;

/// A way to make a simulation smaller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reduction {
    Time(Duration),
    Nodes(usize),
    Clients(usize),
    RemoveFault(Fault),
}

/// A simulation that fails, and its failure.
struct FailingCase {
    overrides: ScenarioOverrides,
    scenario: Scenario,
    failure: SeedFailure,
}

pub(super) fn shrink(args: &RunArgs) -> CommandResult {
    args.seed.warn_on_version_mismatch();
    let (seed, overrides) = (args.seed.number, args.overrides.to_overrides());
    let scenario = Scenario::generate(seed, &overrides);
    let spawn_error = |error| format!("failed to run a simulation in a subprocess: {error}");
    let Some(failure) = run_in_subprocess(seed, &overrides).map_err(spawn_error)? else {
        return Ok(report_no_failure(args, &scenario));
    };
    Ok(exit_code_after_print(
        minimize(args, FailingCase { overrides, scenario, failure }).map_err(spawn_error)?,
        EXIT_VIOLATION,
    ))
}

fn report_no_failure(args: &RunArgs, scenario: &Scenario) -> u8 {
    let text = if args.json {
        format!("{{\"seed\":{},\"tag\":\"{SOURCE_HASH}\",\"finding\":null}}", scenario.seed)
    } else {
        format!("seed {}@{SOURCE_HASH}: {scenario}\nnothing was found", scenario.seed)
    };
    exit_code_after_print(print_lines([text]), EXIT_OK)
}

/// Applies reductions one at a time, keeps those that preserve the failure, and prints the smallest
/// case. The outer error is from running a simulation, and the inner error from printing.
fn minimize(args: &RunArgs, mut smallest: FailingCase) -> io::Result<io::Result<()>> {
    let seed = args.seed.number;
    let print_progress = |text: String| if args.json { Ok(()) } else { print_lines([text]) };
    let mut print_result = print_progress(format!(
        "seed {seed}@{SOURCE_HASH}: {}\nFOUND {}",
        smallest.scenario, smallest.failure.message
    ));
    let signature: Vec<String> =
        smallest.failure.signature().into_iter().map(str::to_owned).collect();
    let mut attempts = 0;
    let mut made_progress = true;
    while made_progress && print_result.is_ok() {
        made_progress = false;
        for reduction in candidate_reductions(&smallest) {
            let Some(overrides) =
                smallest.reduced_overrides(reduction).filter(|_| attempts < MAX_ATTEMPTS)
            else {
                continue;
            };
            attempts += 1;
            let failure = run_in_subprocess(seed, &overrides)?;
            let Some(failure) = failure.filter(|failure| failure.signature() == signature) else {
                continue;
            };
            made_progress = true;
            let scenario = Scenario::generate(seed, &overrides);
            smallest = FailingCase { overrides, scenario, failure };
            print_result =
                print_result.and(print_progress(format!("still fails with {}", smallest.scenario)));
        }
    }
    let command = rerun_command("replay", seed, &overrides_to_args(&smallest.overrides));
    let text = if args.json {
        smallest.to_json(attempts, &command)
    } else {
        format!(
            "{attempts} simulations were tried; in the smallest:\nFOUND {}\nreplay it with: \
             {command}",
            smallest.failure.message
        )
    };
    Ok(print_result.and_then(|()| print_lines([text])))
}

/// Returns all reductions to try, starting with those that speed up later attempts.
fn candidate_reductions(case: &FailingCase) -> Vec<Reduction> {
    let FailingCase { scenario, failure, .. } = case;
    let mut reductions = Vec::new();
    // Events after the failure can't have influenced it.
    let until_failure = failure.failed_at.map(|failed_at| failed_at + Duration::from_millis(1));
    reductions.extend(until_failure.map(Reduction::Time));
    reductions.extend([4, 2].map(|divisor| Reduction::Time(scenario.duration / divisor)));
    reductions.extend([1, 3].map(Reduction::Nodes));
    reductions.extend(
        [1, scenario.client_count / 2, scenario.client_count.saturating_sub(1)]
            .map(Reduction::Clients),
    );
    reductions.extend(scenario.faults.iter().copied().map(Reduction::RemoveFault));
    reductions.push(Reduction::Time(scenario.duration * 3 / 4));
    reductions
}

impl FailingCase {
    /// Returns the overrides with `reduction` applied, or `None` if that doesn't make the
    /// simulation smaller.
    fn reduced_overrides(&self, reduction: Reduction) -> Option<ScenarioOverrides> {
        let FailingCase { scenario, overrides, failure } = self;
        let overrides = overrides.clone();
        match reduction {
            Reduction::Time(time) => {
                // The command line accepts only whole milliseconds.
                let time = Duration::from_millis(u64::try_from(time.as_millis()).ok()?);
                let covers_failure = failure.failed_at.is_some_and(|failed_at| failed_at <= time);
                let is_long_enough = time >= MIN_DURATION || covers_failure && !time.is_zero();
                (time < scenario.duration && is_long_enough)
                    .then_some(ScenarioOverrides { duration: Some(time), ..overrides })
            }
            Reduction::Nodes(nodes) => (nodes < scenario.initial_nodes)
                .then_some(ScenarioOverrides { node_count: Some(nodes), ..overrides }),
            Reduction::Clients(clients) => (clients < scenario.client_count)
                .then_some(ScenarioOverrides { client_count: Some(clients), ..overrides }),
            Reduction::RemoveFault(fault) => {
                let remaining = scenario.faults.iter().copied().filter(|other| *other != fault);
                let is_enabled = scenario.has_fault(fault);
                is_enabled
                    .then(|| ScenarioOverrides { faults: Some(remaining.collect()), ..overrides })
            }
        }
    }

    fn to_json(&self, attempts: u32, command: &str) -> String {
        let FailingCase { scenario, failure, .. } = self;
        let faults: Vec<String> = scenario.faults.iter().map(|fault| fault.name()).collect();
        format!(
            "{{\"seed\":{},\"tag\":\"{SOURCE_HASH}\",\"finding\":{},\"tries\":{attempts},\"nodes\":{},\"clients\":{},\"time_ms\":{},\"faults\":{},\"command\":{}}}",
            scenario.seed,
            json_string(&failure.message),
            scenario.initial_nodes,
            scenario.client_count,
            scenario.duration.as_millis(),
            json_string_array(&faults),
            json_string(command)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failing_case(failed_at: Option<Duration>) -> FailingCase {
        let overrides = ScenarioOverrides {
            node_count: Some(5),
            client_count: Some(4),
            ..ScenarioOverrides::default()
        };
        let scenario = Scenario::generate(17, &overrides);
        assert!(!scenario.faults.is_empty());
        FailingCase {
            overrides,
            scenario,
            failure: SeedFailure { message: "it".to_owned(), failed_at },
        }
    }

    #[test]
    fn each_reduction_makes_simulation_smaller() {
        let case = failing_case(Some(Duration::from_millis(40)));
        let mut reduction_count = 0;
        for overrides in candidate_reductions(&case)
            .into_iter()
            .filter_map(|reduction| case.reduced_overrides(reduction))
        {
            let Scenario { initial_nodes, client_count, duration, faults, .. } =
                Scenario::generate(17, &overrides);
            let is_smaller = initial_nodes < case.scenario.initial_nodes
                || client_count < case.scenario.client_count
                || duration < case.scenario.duration
                || faults.len() < case.scenario.faults.len();
            assert!(is_smaller, "{overrides:?}");
            reduction_count += 1;
        }
        // One reduction per fault, and more than 5 of the duration, the nodes and the clients.
        assert!(reduction_count > case.scenario.faults.len() + 5, "{reduction_count}");
    }

    #[test]
    fn first_reduction_cuts_duration_to_failure_time() {
        let case = failing_case(Some(Duration::from_micros(40_300)));
        let first = candidate_reductions(&case)[0];
        let overrides = case.reduced_overrides(first).unwrap();
        assert_eq!(overrides.duration, Some(Duration::from_millis(41)));
    }

    #[test]
    fn inapplicable_reductions_are_skipped() {
        let no_faults =
            ScenarioOverrides { faults: Some(Vec::new()), ..ScenarioOverrides::default() };
        let scenario = Scenario::generate(17, &no_faults);
        let failure = SeedFailure { message: "it".to_owned(), failed_at: None };
        let case = FailingCase { overrides: no_faults, scenario, failure };
        assert_eq!(case.reduced_overrides(Reduction::RemoveFault(Fault::Cuts)), None);
        assert_eq!(case.reduced_overrides(Reduction::Nodes(case.scenario.initial_nodes)), None);
        assert_eq!(case.reduced_overrides(Reduction::Time(Duration::from_millis(1))), None);
    }
}
