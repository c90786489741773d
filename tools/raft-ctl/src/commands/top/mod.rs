//! `top`: show what the nodes and their largest clients do at the moment.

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

use self::sample::{Load, Sample};
use self::terminal::Terminal;

/// The time from one picture to the next, over which the rates are measured.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn run(args: &TopArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    if args.once {
        let before = Sample::take(context);
        before.nodes.require_any()?;
        out.pause(INTERVAL)?;
        show(&Load::between(Some(&before), &Sample::take(context)), usize::MAX, out)?;
        return Ok(Exit::Done);
    }
    let mut terminal = None;
    if out.is_terminal() && io::stdin().is_terminal() && !out.is_json() {
        terminal = Some(Terminal::take()?);
    } else {
        signals::end_is_success()?;
    }
    let mut before: Option<Sample> = None;
    loop {
        let start = Instant::now();
        let sample = Sample::take(context);
        let load = Load::between(before.as_ref(), &sample);
        let rows = out.measure();
        if terminal.is_some() {
            out.clear_screen()?;
        } else if before.is_some() && !out.is_json() {
            out.line("")?;
        }
        show(&load, rows, out)?;
        before = Some(sample);
        let left = INTERVAL.saturating_sub(start.elapsed());
        match &mut terminal {
            None => out.pause(left)?,
            Some(terminal) => {
                out.flush()?;
                if terminal.wants_end_within(left)? {
                    return Ok(Exit::Done);
                }
            }
        }
    }
}

fn show(load: &Load<'_>, rows: usize, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return out.json(load);
    }
    screen::lines(load, out.width(), rows).into_iter().try_for_each(|line| out.line(line))
}
