//! `top`: show the current load of the nodes and of their busiest clients.

pub(super) mod sample;
mod screen;
mod terminal;

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use raft_ctl_args::TopArgs;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::Output;
use raft_ctl_core::signals;

use self::sample::{ClusterLoad, ClusterSample};
use self::terminal::TerminalGuard;

/// The time between screen updates, over which the rates are measured.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn run(args: &TopArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if args.once {
        let previous = ClusterSample::collect(context);
        previous.status.require_reachable()?;
        out.sleep(REFRESH_INTERVAL)?;
        print_load(
            &ClusterLoad::between(Some(&previous), &ClusterSample::collect(context)),
            usize::MAX,
            context,
            out,
        )?;
        return Ok(Exit::Success);
    }
    let mut terminal = None;
    if out.is_terminal() && io::stdin().is_terminal() && !out.is_json() {
        terminal = Some(TerminalGuard::acquire()?);
    } else {
        signals::exit_successfully_on_signal()?;
    }
    let mut previous: Option<ClusterSample> = None;
    loop {
        let start = Instant::now();
        let sample = ClusterSample::collect(context);
        let load = ClusterLoad::between(previous.as_ref(), &sample);
        let max_rows = out.refresh_size();
        if terminal.is_some() {
            out.clear_screen()?;
        } else if previous.is_some() && !out.is_json() {
            out.print_line("")?;
        }
        print_load(&load, max_rows, context, out)?;
        previous = Some(sample);
        let remaining = REFRESH_INTERVAL.saturating_sub(start.elapsed());
        match &mut terminal {
            None => out.sleep(remaining)?,
            Some(terminal) => {
                out.flush()?;
                if terminal.wait_for_quit(remaining)? {
                    return Ok(Exit::Success);
                }
            }
        }
    }
}

fn print_load(
    load: &ClusterLoad<'_>,
    max_rows: usize,
    context: &Context,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        return out.print_json(load);
    }
    screen::render(load, out.width(), max_rows, &context.command_prefix())
        .into_iter()
        .try_for_each(|line| out.print_line(line))
}
