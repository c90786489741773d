//! `tls issue`: makes certificates for further nodes and users, and for gates.

use std::time::Duration;

use raft_client::tls::Holder;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::Output;
use raft_model::NodeId;

use super::{Files, object};
use crate::tls::{Subject, exists};

pub(super) fn run(
    names: &[String],
    valid: Duration,
    files: &Files,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &files.directory;
    let mut wanted = Vec::new();
    for name in names {
        let subject = subject(name, files)?;
        let file = subject.file_name();
        if directory.certificates(&file)?.is_some() {
            return Err(exists(&directory.pem_path(&file)));
        }
        wanted.push((file, subject));
    }
    let made = files.issue(&wanted, &directory.signer()?, valid)?;
    if !object::print(&made, directory, out)? {
        return Ok(());
    }
    out.words(
        "A node needs ca.pem and its own two files. A user needs ca.pem and the other two as \
         client.pem and client.key. A gate needs its own two files, and its clients ca.pem.",
        0,
    )
}

/// Reads `node-4`, `user-alice` or `gate-redis.example.com`.
fn subject(text: &str, files: &Files) -> Result<Subject, CliError> {
    if let Some(host) = Subject::gate_of(text) {
        return Ok(Subject::Gate(host.to_owned()));
    }
    let holder = match text.split_once('-') {
        Some(("node", number)) => number.parse().ok().and_then(NodeId::new).map(Holder::Node),
        Some(("user", name)) => Some(Holder::User(name.to_owned())),
        _ => None,
    };
    let holder = holder.ok_or_else(|| {
        CliError::usage(format!("{text:?} is no node, user or gate")).hint(
            "write node-4 for node 4, user-alice for the user alice, or gate-redis.example.com for \
             a gate at that host; nothing was written",
        )
    })?;
    files.member(holder)
}
