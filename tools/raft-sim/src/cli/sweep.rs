//! The `sweep` command, which simulates a range of seeds in parallel worker processes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raft_sim::mutants::required_markers;
use raft_sim::simulation::marker_names;
use signal_hook::consts::SIGINT;
use signal_hook::flag;

use super::output::{exit_code_after_print, json_string, new_progress_bar, print_lines};
use super::pool::{PoolConfig, WorkerPool};
use super::run::rerun_command;
use super::worker::SeedReport;
use super::{
    CommandResult, EXIT_INTERRUPTED, EXIT_OK, EXIT_VIOLATION, SOURCE_HASH, SweepArgs,
    overrides_to_args,
};

/// The accumulated results of the finished seeds.
#[derive(Default)]
struct SweepSummary {
    seed_count: u64,
    step_count: u64,
    simulated_us: u64,
    commit_count: u64,
    completed_calls: u64,
    cpu_ms: u64,
    /// For each coverage marker: how often it was reached, and in how many seeds.
    markers: BTreeMap<String, (u64, u64)>,
    /// Each failing seed with its violation.
    violations: Vec<(u64, String)>,
    /// The seeds in `violations` whose simulation died or timed out.
    unfinished_seeds: Vec<u64>,
    /// The seeds with undecided checks (those that reached their step limit), each with the number
    /// of such checks.
    undecided_seeds: Vec<(u64, usize)>,
}

pub(super) fn sweep(args: &SweepArgs) -> CommandResult {
    let cpu_count = thread::available_parallelism().map_or(1, |count| count.get() as u16);
    let progress_bar = new_progress_bar(
        args.seeds.end - args.seeds.start,
        "{wide_bar} {pos}/{len} seeds  {per_sec}  {msg}",
    );
    let interrupted = Arc::new(AtomicBool::new(false));
    flag::register(SIGINT, interrupted.clone())
        .map_err(|error| format!("failed to install the SIGINT handler: {error}"))?;
    let (mut summary, started_at) = (SweepSummary::default(), Instant::now());
    let config = PoolConfig {
        seeds: args.seeds.start..=args.seeds.end - 1,
        worker_count: args.jobs.unwrap_or(cpu_count),
        overrides: args.overrides.to_overrides(),
        seed_timeout: Duration::from_secs(300),
        detach_workers: true,
    };
    let spawn_error = |error| format!("failed to start a worker process: {error}");
    let mut pool = WorkerPool::start(config).map_err(spawn_error)?;
    // Without `--all`, a sweep ends once every seed below the lowest failing seed has finished. So
    // it reports the same seed regardless of the number of processes.
    let is_needed = |seed, summary: &SweepSummary| {
        args.all || summary.violations.iter().all(|(failing_seed, _)| seed < *failing_seed)
    };
    let has_more_work = |pool: &WorkerPool, summary: &SweepSummary| {
        pool.lowest_pending_seed().is_some_and(|seed| is_needed(seed, summary))
    };
    while has_more_work(&pool, &summary) && !interrupted.load(Ordering::Relaxed) {
        if let Some((seed, report)) = pool.poll_report().map_err(spawn_error)? {
            summary.add_report(seed, report);
        }
        progress_bar.set_position(summary.seed_count);
        progress_bar.set_message(summary.progress_message());
    }
    let is_interrupted = has_more_work(&pool, &summary);
    drop(pool);
    progress_bar.finish_and_clear();
    summary.violations.sort();
    summary.undecided_seeds.sort_unstable();
    let mut text =
        if args.json { summary.to_json() } else { summary.to_text(started_at.elapsed(), args) };
    if is_interrupted && !args.json {
        text = format!("interrupted before all seeds were run\n{text}");
    }
    let code = if !summary.violations.is_empty() {
        EXIT_VIOLATION
    } else if is_interrupted {
        EXIT_INTERRUPTED
    } else {
        EXIT_OK
    };
    Ok(exit_code_after_print(print_lines([text]), code))
}

impl SweepSummary {
    fn add_report(&mut self, seed: u64, report: SeedReport) {
        self.seed_count += 1;
        self.step_count += report.steps;
        self.simulated_us += report.simulated_time.as_micros() as u64;
        self.cpu_ms += report.cpu_ms;
        self.commit_count += report.commits;
        self.completed_calls += report.completed_calls;
        for (name, count) in report.markers {
            let (total_hits, seed_count) = self.markers.entry(name).or_default();
            (*total_hits, *seed_count) = (*total_hits + count, *seed_count + 1);
        }
        if report.undecided > 0 {
            self.undecided_seeds.push((seed, report.undecided));
        }
        if report.is_unfinished {
            self.unfinished_seeds.push(seed);
        }
        if let Some(violation) = report.violation {
            self.violations.push((seed, violation.replace('\n', "; ")));
        }
    }

    /// Returns every marker with its hit count.
    fn marker_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        marker_names().map(|name| (name, self.markers.get(name).map_or(0, |(count, _)| *count)))
    }

    fn per_cpu_minute(&self, amount: f64) -> f64 {
        amount * 60_000.0 / (self.cpu_ms.max(1) as f64)
    }

    fn to_text(&self, elapsed: Duration, args: &SweepArgs) -> String {
        let simulated_hours = self.simulated_us as f64 / 3.6e9;
        let mut text = format!(
            "{} seeds in {:.1} s ({:.1} per second), {:.2} simulated hours, {} steps\nper \
             minute of CPU time: {:.2} simulated hours, {:.0} calls completed, {:.0} entries \
             committed\nper second of CPU time: {:.0} steps\n",
            self.seed_count,
            elapsed.as_secs_f64(),
            self.seed_count as f64 / elapsed.as_secs_f64().max(0.001),
            simulated_hours,
            self.step_count,
            self.per_cpu_minute(simulated_hours),
            self.per_cpu_minute(self.completed_calls as f64),
            self.per_cpu_minute(self.commit_count as f64),
            self.per_cpu_minute(self.step_count as f64) / 60.0,
        );
        for (name, count) in self.marker_counts().filter(|(_, count)| *count > 0) {
            text += &format!("{count:>12}  {name}\n");
        }
        for (name, _) in self.marker_counts().filter(|(_, count)| *count == 0) {
            text += &format!("       never  {name}\n");
        }
        text += "seeds that could detect a mutant, for mutants that need a rare state:\n";
        for (mutant, marker, seed_count) in self.mutant_coverage() {
            let seed_count =
                if seed_count > 0 { seed_count.to_string() } else { "none".to_owned() };
            text += &format!("{seed_count:>12}  {mutant} ({marker})\n");
        }
        for (seed, check_count) in &self.undecided_seeds {
            text += &format!(
                "UNDECIDED seed {seed}@{SOURCE_HASH}: {check_count} checks reached their step \
                 limit\n"
            );
        }
        if self.violations.is_empty() {
            return text
                + if self.undecided_seeds.is_empty() {
                    "nothing was found"
                } else {
                    "nothing was found, but some checks are undecided"
                };
        }
        let override_args = overrides_to_args(&args.overrides.to_overrides());
        for (seed, violation) in &self.violations {
            text += &format!("FOUND seed {seed}@{SOURCE_HASH}: {violation}\n");
        }
        text + "replay the first with: "
            + &rerun_command("replay", self.violations[0].0, &override_args)
    }

    /// Returns the mutants that need a rare state, each with its marker and the number of seeds
    /// that reached the marker. Only these seeds can kill the mutant.
    fn mutant_coverage(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        required_markers().map(|(mutant, marker)| {
            (mutant, marker, self.markers.get(marker).map_or(0, |counts| counts.1))
        })
    }

    fn progress_message(&self) -> String {
        match self.undecided_seeds.len() {
            0 => format!("{} found", self.violations.len()),
            undecided => format!("{} found, {undecided} undecided", self.violations.len()),
        }
    }

    fn to_json(&self) -> String {
        let violation_json = |(seed, message): &(u64, String)| {
            let is_unfinished = self.unfinished_seeds.contains(seed);
            format!(
                "{{\"seed\":{seed},\"text\":{},\"is_unfinished\":{is_unfinished}}}",
                json_string(message)
            )
        };
        let violations: Vec<String> = self.violations.iter().map(violation_json).collect();
        let undecided_json = |(seed, check_count): &(u64, usize)| {
            format!("{{\"seed\":{seed},\"checks\":{check_count}}}")
        };
        let undecided: Vec<String> = self.undecided_seeds.iter().map(undecided_json).collect();
        let marker_json = |(name, count): (&str, u64)| format!("{}:{count}", json_string(name));
        let markers: Vec<String> = self.marker_counts().map(marker_json).collect();
        let coverage = self
            .mutant_coverage()
            .map(|(mutant, _, seed_count)| format!("{}:{seed_count}", json_string(mutant)));
        let coverage: Vec<String> = coverage.collect();
        format!(
            "{{\"tag\":\"{SOURCE_HASH}\",\"seeds\":{},\"steps\":{},\"simulated_s\":{:.3},\"cpu_ms\":{},\"commits\":{},\"answered\":{},\"markers\":{{{}}},\"could_find\":{{{}}},\"undecided\":[{}],\"findings\":[{}]}}",
            self.seed_count,
            self.step_count,
            self.simulated_us as f64 / 1e6,
            self.cpu_ms,
            self.commit_count,
            self.completed_calls,
            markers.join(","),
            coverage.join(","),
            undecided.join(","),
            violations.join(",")
        )
    }
}
