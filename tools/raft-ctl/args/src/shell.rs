//! The options of `shell`, `completions` and `man`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

#[derive(Args, Debug)]
pub struct ShellArgs {
    /// Read the commands from this file
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Continue after a command fails
    #[arg(short, long)]
    pub keep_going: bool,
}

#[derive(Args, Debug)]
pub struct CompletionsArgs {
    /// bash, elvish, fish, powershell or zsh
    #[arg(value_enum, hide_possible_values = true)]
    pub shell: Shell,
}

#[derive(Args, Debug)]
pub struct ManArgs {
    /// Write raft-ctl.1 and a page for each command into this directory
    #[arg(value_name = "DIR")]
    pub dir: Option<PathBuf>,
}
