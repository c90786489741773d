//! Tests of the whole program: what each command prints and how it exits, against a node with the
//! real store.

#[cfg(test)]
mod backup;
#[cfg(test)]
mod command_line;
#[cfg(test)]
mod console;
#[cfg(test)]
mod coordination;
#[cfg(test)]
#[path = "../../../../tests/deadline/mod.rs"]
mod deadline;
#[cfg(test)]
mod debian;
#[cfg(test)]
mod failures;
#[cfg(test)]
mod inspection;
#[cfg(test)]
mod notices;
#[cfg(test)]
mod offline;
#[cfg(test)]
mod packages;
#[cfg(test)]
mod permissions;
#[cfg(test)]
mod recover;
#[cfg(test)]
mod repair;
#[cfg(test)]
mod requests;
#[cfg(test)]
mod snapshot_files;
#[cfg(test)]
mod snapshots;
#[cfg(test)]
mod support;
#[cfg(test)]
mod terminal;
#[cfg(test)]
mod tls;
