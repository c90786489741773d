//! `tls init`: creates the certificates of a new cluster, or the missing ones of an existing
//! cluster. A *stem* is the name that a certificate file and its key file share: `STEM.pem` and
//! `STEM.key`.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use raft_client::tls::CertificateSubject;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{BOLD, Output, styled};
use raft_model::names::ADMIN_USER;
use raft_ops::config::TlsMode;

use super::ClusterPki;
use super::display::{self, CertificateJson};
use crate::tls::{CA_STEM, CLIENT_STEM, CertificateAuthority, IfExists, Subject};

pub(super) fn run(
    validity: Duration,
    ca_validity: Duration,
    pki: &ClusterPki,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &pki.directory;
    // This fails before anything is written if the cluster name can't be used in a certificate.
    let nodes =
        pki.config.nodes.iter().map(|node| pki.member_subject(CertificateSubject::Node(node.id)));
    let nodes: Vec<Subject> = nodes.collect::<Result<_, _>>()?;
    let admin = admin_subject(pki)?;
    let node_subjects = nodes.into_iter().map(|node| (node.file_stem(), node));
    let mut missing_subjects = Vec::new();
    for (stem, subject) in node_subjects.chain([admin]) {
        if directory.read_certificates(&stem)?.is_none() {
            missing_subjects.push((stem, subject));
        }
    }
    let mut issued = Vec::new();
    // The CA key, which should be kept elsewhere, is needed only if a certificate is missing.
    if !missing_subjects.is_empty() {
        // Create a CA only if there are no certificates: existing ones would be useless with a CA
        // that didn't sign them.
        let authority = if directory.list_stems()?.is_empty() {
            let authority = create_authority(ca_validity, pki)?;
            issued.push(CertificateJson::new(CA_STEM, Some(&authority.certificate), directory));
            authority
        } else {
            directory.load_unexpired_authority()?
        };
        issued.extend(pki.issue_certificates(&missing_subjects, &authority, validity)?);
    }
    // `print_certificates` returns false for JSON output, which no text may follow.
    match (display::print_certificates(&issued, directory, out)?, issued.is_empty()) {
        (false, _) => Ok(()),
        (true, true) => {
            out.print_line("all certificates exist already; `raft-ctl tls show` lists them")
        }
        (true, false) => print_next_steps(pki, out),
    }
}

/// The certificate of the user `admin`, with its file stem.
pub(super) fn admin_subject(pki: &ClusterPki) -> Result<(String, Subject), CliError> {
    let subject = pki.member_subject(CertificateSubject::User(ADMIN_USER.to_owned()))?;
    Ok((CLIENT_STEM.to_owned(), subject))
}

/// Writes a new CA, and its empty revocation list.
pub(super) fn create_authority(
    validity: Duration,
    pki: &ClusterPki,
) -> Result<CertificateAuthority, CliError> {
    let directory = &pki.directory;
    let key = directory.create_key(CA_STEM, IfExists::Fail)?;
    let authority = CertificateAuthority::create(&pki.config.cluster.name, key, validity)?;
    directory.write_certificates(
        CA_STEM,
        slice::from_ref(&authority.certificate),
        IfExists::Fail,
    )?;
    directory.init_revocations(&authority)?;
    Ok(authority)
}

/// Prints which files each host needs, and what to do next.
fn print_next_steps(pki: &ClusterPki, out: &mut Output) -> Result<(), CliError> {
    let ca_file = pki.directory.display_path(&pki.directory.pem_path(CA_STEM));
    let mut files_by_host: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in &pki.config.nodes {
        let stem = pki.member_subject(CertificateSubject::Node(node.id))?.file_stem();
        let host_files = files_by_host.entry(&node.host).or_insert_with(|| vec![ca_file.clone()]);
        host_files.push(format!("{stem}.pem {stem}.key"));
    }
    if files_by_host.len() > 1 {
        let directory = pki.directory.path.display();
        out.print_line(styled(
            BOLD,
            format!("\nCopy to each host, into the directory {directory}:"),
        ))?;
        let width = files_by_host.keys().map(|host| host.len()).max().unwrap_or(0);
        for (host, host_files) in &files_by_host {
            out.print_line(format!("  {host:width$}  {}", host_files.join(" ")))?;
        }
        let text = format!(
            "Wherever raft-ctl is used, it needs {ca_file} {CLIENT_STEM}.pem {CLIENT_STEM}.key."
        );
        out.print_wrapped(&text, 0)?;
    }
    out.print_wrapped(
        "Keep ca.key in a safe place, not on a node: anyone who has it can issue certificates \
         for this cluster.",
        0,
    )?;
    match pki.settings.mode {
        TlsMode::Off => {
            out.print_line(styled(BOLD, "\nThen add to raft.ini, and start the nodes:"))?;
            out.print_line("  [Tls]\n  Mode = require")?;
            let mut text = "A running cluster can switch in steps, without downtime: Mode = allow \
                            on all nodes, then prefer, then require."
                .to_owned();
            if pki.settings.serves_strangers() {
                text += " Add PlaintextHosts = any meanwhile if clients connect from other hosts.";
            }
            out.print_wrapped(&text, 0)
        }
        _ => out.print_line(styled(BOLD, "\nThen start the nodes.")),
    }
}
