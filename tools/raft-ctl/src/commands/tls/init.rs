//! `tls init`: makes the certificates of a new cluster, and those that an existing one lacks.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use raft_client::tls::Holder;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{BOLD, Output, styled};
use raft_ops::config::TlsMode;

use super::Files;
use super::object::{self, CertificateObject};
use crate::tls::{AUTHORITY, Authority, CLIENT, IfExists, Subject};

/// The user that gets the first client certificate.
const ADMIN: &str = "admin";

pub(super) fn run(
    valid: Duration,
    ca_valid: Duration,
    files: &Files,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &files.directory;
    // This fails if the cluster's name doesn't fit, before anything is written.
    let nodes = files.config.nodes.iter().map(|node| files.member(Holder::Node(node.id)));
    let nodes: Vec<Subject> = nodes.collect::<Result<_, _>>()?;
    let admin = files.member(Holder::User(ADMIN.to_owned()))?;
    let wanted = nodes.into_iter().map(|node| (node.file_name(), node));
    let mut missing = Vec::new();
    for (file, subject) in wanted.chain([(CLIENT.to_owned(), admin)]) {
        if directory.certificates(&file)?.is_none() {
            missing.push((file, subject));
        }
    }
    let mut made = Vec::new();
    // Without the CA's key, which belongs elsewhere, this can still find nothing to do.
    if !missing.is_empty() {
        // With another CA than the one that has signed them, certificates would be useless.
        let authority = if directory.names()?.is_empty() {
            let key = directory.create_key(AUTHORITY, IfExists::Fail)?;
            let authority = Authority::create(&files.config.cluster.name, key, ca_valid)?;
            let certificate = &authority.certificate;
            directory.write_certificates(
                AUTHORITY,
                slice::from_ref(certificate),
                IfExists::Fail,
            )?;
            made.push(CertificateObject::new(AUTHORITY, Some(certificate), directory));
            directory.begin_revocations(&authority)?;
            authority
        } else {
            directory.signer()?
        };
        made.extend(files.issue(&missing, &authority, valid)?);
    }
    match (object::print(&made, directory, out)?, made.is_empty()) {
        (false, _) => Ok(()),
        (true, true) => out.line("all certificates exist already; `raft-ctl tls show` lists them"),
        (true, false) => next_steps(files, out),
    }
}

/// Says which host needs which files, and how to go on.
fn next_steps(files: &Files, out: &mut Output) -> Result<(), CliError> {
    let authority = files.directory.named(&files.directory.pem_path(AUTHORITY));
    let mut hosts: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in &files.config.nodes {
        let name = files.member(Holder::Node(node.id))?.file_name();
        let needed = hosts.entry(&node.host).or_insert_with(|| vec![authority.clone()]);
        needed.push(format!("{name}.pem {name}.key"));
    }
    if hosts.len() > 1 {
        let directory = files.directory.path.display();
        out.line(styled(BOLD, format!("\nCopy to each host, into the directory {directory}:")))?;
        let width = hosts.keys().map(|host| host.len()).max().unwrap_or(0);
        for (host, needed) in &hosts {
            out.line(format!("  {host:width$}  {}", needed.join(" ")))?;
        }
        let text =
            format!("Wherever raft-ctl is used, it needs {authority} {CLIENT}.pem {CLIENT}.key.");
        out.words(&text, 0)?;
    }
    out.words(
        "Keep ca.key in a safe place, on none of the nodes: whoever has it can make certificates \
         for this cluster.",
        0,
    )?;
    match files.settings.mode {
        TlsMode::Off => {
            out.line(styled(BOLD, "\nThen add to raft.ini, and start the nodes:"))?;
            out.line("  [Tls]\n  Mode = require")?;
            out.words(
                "A cluster that runs already changes to that in steps, without an interruption: \
                 Mode = allow on all nodes, then prefer, then require.",
                0,
            )
        }
        _ => out.line(styled(BOLD, "\nThen start the nodes.")),
    }
}
