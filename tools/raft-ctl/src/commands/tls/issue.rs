//! `tls issue`: issues certificates for additional nodes and users, and for gates.

use std::time::Duration;

use raft_client::tls::CertificateSubject;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::Output;
use raft_model::NodeId;

use super::{ClusterPki, display};
use crate::tls::{Subject, file_exists_error};

pub(super) fn run(
    names: &[String],
    validity: Duration,
    pki: &ClusterPki,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &pki.directory;
    let mut subjects = Vec::new();
    for name in names {
        let subject = parse_subject(name, pki)?;
        let stem = subject.file_stem();
        if directory.read_certificates(&stem)?.is_some() {
            return Err(file_exists_error(&directory.pem_path(&stem)));
        }
        subjects.push((stem, subject));
    }
    let issued =
        pki.issue_certificates(&subjects, &directory.load_unexpired_authority()?, validity)?;
    // The result is false for JSON output, which no text may follow.
    if !display::print_certificates(&issued, directory, out)? {
        return Ok(());
    }
    out.print_wrapped(
        "A node needs ca.pem and its own two files. A user needs ca.pem and the other two as \
         client.pem and client.key. A gate needs its own two files, and its clients ca.pem.",
        0,
    )
}

/// Parses `node-4`, `user-alice` or `gate-redis.example.com`.
fn parse_subject(text: &str, pki: &ClusterPki) -> Result<Subject, CliError> {
    if let Some(host) = Subject::parse_gate_host(text) {
        return Ok(Subject::Gate(host.to_owned()));
    }
    let subject = match text.split_once('-') {
        Some(("node", id)) => id.parse().ok().and_then(NodeId::new).map(CertificateSubject::Node),
        Some(("user", name)) => Some(CertificateSubject::User(name.to_owned())),
        _ => None,
    };
    let subject = subject.ok_or_else(|| {
        CliError::usage(format!("{text:?} isn't a node, user or gate")).hint(
            "write node-4 for node 4, user-alice for the user alice, or gate-redis.example.com for \
             a gate at that host; nothing was written",
        )
    })?;
    pki.member_subject(subject)
}
