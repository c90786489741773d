//! Tests with real processes, which are started, killed, paused and sent invalid input.
//!
//! docs/guide/concepts.md has a glossary. `raft --help` and `raft-ctl --help` list the exit codes
//! that the tests expect.

mod access;
mod archive;
mod clients;
mod compatibility;
mod ctl;
mod elections;
mod embedding;
mod explain;
mod gate;
mod identity;
mod load;
mod manual;
mod membership;
mod migration;
mod monitoring;
mod node;
mod recovery;
mod storage;
mod supervisor;
mod tls;
mod wire;
