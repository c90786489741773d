//! Simulates many seeds in several processes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raft_sim::mutants::needs;
use raft_sim::world::marker_names;
use signal_hook::consts::SIGINT;
use signal_hook::flag;

use super::output::{progress, quote, say, written};
use super::pool::{Plan, Pool};
use super::run::again;
use super::worker::SeedReport;
use super::{Code, FINDING, FINE, INTERRUPTED, SweepArgs, TAG, as_arguments};

/// The results of all seeds so far.
#[derive(Default)]
struct Sum {
    seeds: u64,
    steps: u64,
    simulated_us: u64,
    commits: u64,
    answered: u64,
    took_ms: u64,
    /// How often each marker was reached, and in how many seeds.
    markers: BTreeMap<String, (u64, u64)>,
    findings: Vec<(u64, String)>,
    /// The seeds among them whose simulation died or timed out.
    unfinished: Vec<u64>,
    /// Seeds for which not everything could be decided, each with the number of checks that were
    /// given up.
    undecided: Vec<(u64, usize)>,
}

pub(super) fn sweep(args: &SweepArgs) -> Code {
    let processors = thread::available_parallelism().map_or(1, |count| count.get() as u16);
    let bar = progress(
        args.seeds.end - args.seeds.first,
        "{wide_bar} {pos}/{len} seeds  {per_sec}  {msg}",
    );
    let interrupted = Arc::new(AtomicBool::new(false));
    flag::register(SIGINT, interrupted.clone())
        .map_err(|error| format!("signals can't be waited for: {error}"))?;
    let (mut sum, begun) = (Sum::default(), Instant::now());
    let plan = Plan {
        seeds: args.seeds.first..=args.seeds.end - 1,
        jobs: args.jobs.unwrap_or(processors),
        choices: args.choices.choices(),
        patience: Duration::from_secs(300),
        is_detached: true,
    };
    let failed = |error| format!("a process can't be started: {error}");
    let mut pool = Pool::start(plan).map_err(failed)?;
    // Without `--all`, a sweep ends when every seed below the first one with a finding is done. So it
    // reports the same seed however many processes there are.
    let is_wanted =
        |seed, sum: &Sum| args.all || sum.findings.iter().all(|(found, _)| seed < *found);
    let goes_on = |pool: &Pool, sum: &Sum| pool.lowest().is_some_and(|seed| is_wanted(seed, sum));
    while goes_on(&pool, &sum) && !interrupted.load(Ordering::Relaxed) {
        if let Some((seed, report)) = pool.hear().map_err(failed)? {
            sum.add(seed, report);
        }
        bar.set_position(sum.seeds);
        bar.set_message(sum.message());
    }
    let is_interrupted = goes_on(&pool, &sum);
    drop(pool);
    bar.finish_and_clear();
    sum.findings.sort();
    sum.undecided.sort_unstable();
    let mut text = if args.json { sum.json() } else { sum.text(begun.elapsed(), args) };
    if is_interrupted && !args.json {
        text = format!("interrupted before all seeds were run\n{text}");
    }
    let code = match sum.findings.is_empty() {
        false => FINDING,
        true if is_interrupted => INTERRUPTED,
        true => FINE,
    };
    Ok(written(say([text]), code))
}

impl Sum {
    fn add(&mut self, seed: u64, report: SeedReport) {
        self.seeds += 1;
        self.steps += report.steps;
        self.simulated_us += report.simulated.as_micros() as u64;
        self.took_ms += report.cpu_ms;
        self.commits += report.commits;
        self.answered += report.answered;
        for (name, count) in report.markers {
            let (all, seeds) = self.markers.entry(name).or_default();
            (*all, *seeds) = (*all + count, *seeds + 1);
        }
        if report.undecided > 0 {
            self.undecided.push((seed, report.undecided));
        }
        if report.is_unfinished {
            self.unfinished.push(seed);
        }
        if let Some(finding) = report.finding {
            self.findings.push((seed, finding.replace('\n', "; ")));
        }
    }

    /// All markers, with how often each was reached.
    fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        marker_names().map(|name| (name, self.markers.get(name).map_or(0, |(count, _)| *count)))
    }

    fn per_cpu_minute(&self, amount: f64) -> f64 {
        amount * 60_000.0 / (self.took_ms.max(1) as f64)
    }

    fn text(&self, took: Duration, args: &SweepArgs) -> String {
        let hours = self.simulated_us as f64 / 3.6e9;
        let mut text = format!(
            "{} seeds in {:.1} s ({:.1} a second), {:.2} simulated hours, {} steps\n\
             in each minute of processor time: {:.2} simulated hours, {:.0} calls answered, {:.0} \
             entries committed\n\
             in each second of processor time: {:.0} steps\n",
            self.seeds,
            took.as_secs_f64(),
            self.seeds as f64 / took.as_secs_f64().max(0.001),
            hours,
            self.steps,
            self.per_cpu_minute(hours),
            self.per_cpu_minute(self.answered as f64),
            self.per_cpu_minute(self.commits as f64),
            self.per_cpu_minute(self.steps as f64) / 60.0,
        );
        for (name, count) in self.counts().filter(|(_, count)| *count > 0) {
            text += &format!("{count:>12}  {name}\n");
        }
        for (name, _) in self.counts().filter(|(_, count)| *count == 0) {
            text += &format!("       never  {name}\n");
        }
        text += "seeds that could find a planted bug, for bugs that need a rare state:\n";
        for (bug, marker, seeds) in self.worth() {
            let seeds = if seeds > 0 { seeds.to_string() } else { "none".to_owned() };
            text += &format!("{seeds:>12}  {bug} ({marker})\n");
        }
        for (seed, checks) in &self.undecided {
            text += &format!("UNDECIDED seed {seed}@{TAG}: {checks} checks were given up\n");
        }
        if self.findings.is_empty() {
            return text
                + match self.undecided.is_empty() {
                    true => "nothing was found",
                    false => "nothing was found in what could be decided",
                };
        }
        let choices = as_arguments(&args.choices.choices());
        for (seed, finding) in &self.findings {
            text += &format!("FOUND seed {seed}@{TAG}: {finding}\n");
        }
        text + "replay the first with: " + &again("replay", self.findings[0].0, &choices)
    }

    /// The planted bugs that need a rare state, each with its marker and the number of seeds that
    /// reached it. Only these seeds can find the bug.
    fn worth(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        needs().map(|(bug, marker)| (bug, marker, self.markers.get(marker).map_or(0, |it| it.1)))
    }

    fn message(&self) -> String {
        match self.undecided.len() {
            0 => format!("{} found", self.findings.len()),
            undecided => format!("{} found, {undecided} undecided", self.findings.len()),
        }
    }

    fn json(&self) -> String {
        let finding = |(seed, text): &(u64, String)| {
            let is_unfinished = self.unfinished.contains(seed);
            format!(
                "{{\"seed\":{seed},\"text\":{},\"is_unfinished\":{is_unfinished}}}",
                quote(text)
            )
        };
        let findings: Vec<String> = self.findings.iter().map(finding).collect();
        let given_up =
            |(seed, checks): &(u64, usize)| format!("{{\"seed\":{seed},\"checks\":{checks}}}");
        let undecided: Vec<String> = self.undecided.iter().map(given_up).collect();
        let marker = |(name, count): (&str, u64)| format!("{}:{count}", quote(name));
        let markers: Vec<String> = self.counts().map(marker).collect();
        let worth = self.worth().map(|(bug, _, seeds)| format!("{}:{seeds}", quote(bug)));
        let worth: Vec<String> = worth.collect();
        format!(
            "{{\"tag\":\"{TAG}\",\"seeds\":{},\"steps\":{},\"simulated_s\":{:.3},\"cpu_ms\":{},\
             \"commits\":{},\"answered\":{},\"markers\":{{{}}},\"could_find\":{{{}}},\"undecided\":[{}],\
             \"findings\":[{}]}}",
            self.seeds,
            self.steps,
            self.simulated_us as f64 / 1e6,
            self.took_ms,
            self.commits,
            self.answered,
            markers.join(","),
            worth.join(","),
            undecided.join(","),
            findings.join(",")
        )
    }
}
