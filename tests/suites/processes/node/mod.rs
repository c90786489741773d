//! Tests of the node as a process: its start, configuration, resources and exit.

mod admission;
mod command_line;
mod environment;
mod exits;
mod huge_pages;
mod long_run;
mod memory;
mod networks;
mod reload;
pub(crate) mod scripts;
