//! `completions` and `man`: generate shell completions and manual pages from the clap definition.

use std::fs;
use std::path::Path;

use clap::CommandFactory;
use raft_ctl_args::{Cli, CompletionsArgs, ManArgs};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::Output;
use raft_ops::daemon::render_man_page;

pub(super) fn run_completions(args: &CompletionsArgs, out: &mut Output) -> Result<Exit, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "raft-ctl", &mut script);
    let script = String::from_utf8(script).expect("commands and options have ASCII names");
    // In its bash script, clap_complete 4.6 encodes the hyphen in the program name in two different
    // ways, which breaks the completion of subcommand options.
    out.write_raw(script.replace("raft__subcmd__ctl", "raft__ctl").as_bytes())?;
    Ok(Exit::Success)
}

pub(super) fn run_man(args: &ManArgs, dry_run: bool, out: &mut Output) -> Result<Exit, CliError> {
    let mut command = raft_ctl_args::command_with_examples();
    command.build();
    match &args.dir {
        Some(directory) if dry_run => {
            out.print_line(format!("would write the pages to {}", directory.display()))?;
        }
        Some(directory) => {
            fs::create_dir_all(directory)
                .map_err(|error| CliError::file_io(directory, "made", &error))?;
            write_man_pages(&command, directory)?;
        }
        None => out.write_raw(&render_man_page(&command))?,
    }
    Ok(Exit::Success)
}

/// Writes the manual pages of a command and, recursively, of its subcommands.
fn write_man_pages(command: &clap::Command, directory: &Path) -> Result<(), CliError> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    let path = directory.join(format!("{name}.1"));
    fs::write(&path, render_man_page(command))
        .map_err(|error| CliError::file_io(&path, "written", &error))?;
    command.get_subcommands().try_for_each(|subcommand| write_man_pages(subcommand, directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn man_page_preserves_tables_and_reflows_prose() {
        let mut command = Cli::command();
        command.build();
        let txn = command.find_subcommand("txn").unwrap();
        let page = String::from_utf8(render_man_page(txn)).unwrap();
        // In roff, `.nf` turns line filling off, and `.fi` turns it on again.
        let (_, table) = page.split_once("\n.nf\nConditions:  value(KEY) = TEXT").unwrap();
        let (table, rest) = table.split_once("\n.fi\n").unwrap();
        assert!(
            table.contains("\nOperators:   =  !=  <  <=  >  >=\nSteps:       get KEY"),
            "{table}"
        );
        assert!(rest.starts_with("\nAn absent key has"), "{rest}");
        assert!(!rest.contains(".nf"), "{rest}");
        let root_page = String::from_utf8(render_man_page(&command)).unwrap();
        assert!(root_page.contains("local I/O error\n.fi\n.SH VERSION\n"), "{root_page}");
    }
}
