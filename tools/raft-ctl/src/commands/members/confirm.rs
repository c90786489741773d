//! Asks for confirmation before a change that removes members or lowers the fault tolerance.

use std::io::{self, BufRead, IsTerminal, Write};

use super::goal::Goal;
use super::show::voters;
use super::tolerated;
use crate::context::Context;
use crate::error::CliError;
use crate::output::note;

/// Asks whether to go on, if members leave for good or fewer failures will be tolerated. Only a
/// person at a terminal is asked.
pub(super) fn ask(goal: &Goal<'_>, context: &Context) -> Result<(), CliError> {
    let (stdin, stderr) = (io::stdin(), io::stderr());
    if context.global.yes || !stdin.is_terminal() || !stderr.is_terminal() {
        return Ok(());
    }
    let Some(what) = loss(goal) else { return Ok(()) };
    note(&what);
    write!(stderr.lock(), "continue? [y/N] ").map_err(CliError::output)?;
    let mut answer = String::new();
    stdin.lock().read_line(&mut answer).map_err(CliError::output)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(CliError::usage("not confirmed").hint("nothing was changed; -y answers yes")),
    }
}

/// What the change takes away, if anything.
fn loss(goal: &Goal<'_>) -> Option<String> {
    let (before, after) = (tolerated(voters(goal.before())), tolerated(voters(&goal.members)));
    let gone = goal.gone().map(|it| format!("node {} at {} leaves for good", it.id, it.address));
    let fewer = (after < before).then(|| {
        format!("the cluster will tolerate the failure of {after} of its voters, not {before}")
    });
    let all: Vec<String> = gone.chain(fewer).collect();
    (!all.is_empty()).then(|| all.join("; "))
}
