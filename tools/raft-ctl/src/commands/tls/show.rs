//! `tls show`: for whom each certificate is, until when, and what is wrong with it.

use raft_ctl_core::codes::Code;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{BAD, Output, Table, VERSION};
use serde::Serialize;

use super::Files;
use super::check::{Checked, check};

#[derive(Serialize)]
struct ShowObject<'a> {
    v: u32,
    directory: String,
    certificates: &'a [Checked],
}

pub(super) fn run(files: &Files, out: &mut Output) -> Result<Exit, CliError> {
    let directory = &files.directory;
    let shown = check(files)?;
    if shown.is_empty() {
        let message = format!("there are no certificates in {}", directory.path.display());
        return Err(CliError::new(Code::Configuration, message)
            .hint("`raft-ctl -c raft.ini tls init` makes them"));
    }
    let is_good = shown.iter().all(|shown| shown.problems.is_empty());
    if out.is_json() {
        let directory = directory.path.display().to_string();
        out.json(&ShowObject { v: VERSION, directory, certificates: &shown })?;
    } else {
        table(&shown, out)?;
    }
    Ok(if is_good { Exit::Done } else { Exit::Negative })
}

fn table(shown: &[Checked], out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["FILE", "FOR", "VALID UNTIL", "PROBLEMS"]);
    for Checked { certificate, problems } in shown {
        let mut cells = certificate.cells();
        cells.push(if problems.is_empty() { "-".to_owned() } else { problems.join("; ") });
        table.row(cells, (!problems.is_empty()).then_some(BAD));
    }
    out.table(&table)
}
