//! `tls init`: makes the certificates of a new cluster, and those that an existing one lacks.

use std::collections::BTreeMap;
use std::slice;

use raft_node::config::TlsMode;
use raft_node::tls::Holder;

use super::object::{self, CertificateObject};
use super::{Files, table};
use crate::cli::TlsInitArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{BOLD, Output, styled};
use crate::tls::{AUTHORITY, Authority, CLIENT, Directory, Serial, Subject};

/// The user that gets the first client certificate.
const ADMIN: &str = "admin";

pub(super) fn run(args: &TlsInitArgs, files: &Files, out: &mut Output) -> Result<Exit, CliError> {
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
    // Without the CA's key, which belongs elsewhere, this can still find nothing to do.
    let made = if missing.is_empty() { Vec::new() } else { make(&missing, args, files)? };
    if out.is_json() {
        object::print(&made, files, out)?;
    } else if made.is_empty() {
        out.line("all certificates exist already; `raft-ctl tls show` lists them")?;
    } else {
        table::written(&made, files, out)?;
        next_steps(files, out)?;
    }
    Ok(Exit::Done)
}

/// Makes these certificates, and first the CA if there is none.
fn make(
    missing: &[(String, Subject)],
    args: &TlsInitArgs,
    files: &Files,
) -> Result<Vec<CertificateObject>, CliError> {
    let directory = &files.directory;
    directory.create()?;
    let mut made = Vec::new();
    // With another CA than the one that has signed them, certificates would be useless.
    let is_new = directory.names()?.is_empty();
    let authority = match is_new {
        false => directory.signer()?,
        true => {
            let key = directory.create_key(AUTHORITY)?;
            let authority = Authority::create(&files.config.cluster.name, key, args.ca_valid)?;
            let certificate = &authority.certificate;
            directory.write_certificates(AUTHORITY, slice::from_ref(certificate), false)?;
            made.push(CertificateObject::new(AUTHORITY, Some(certificate), directory));
            directory.begin_revocations(&authority)?;
            authority
        }
    };
    for (file, name) in missing {
        let key = directory.create_key(file)?;
        let certificate = authority.issue(name, Serial::first(), &key, args.valid)?;
        directory.write_certificates(file, slice::from_ref(&certificate), false)?;
        made.push(CertificateObject::new(file, Some(&certificate), directory));
    }
    Ok(made)
}

/// Says which host needs which files, and how to go on.
fn next_steps(files: &Files, out: &mut Output) -> Result<(), CliError> {
    let authority = files.directory.named(&Directory::certificate_file(AUTHORITY));
    let mut hosts: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in &files.config.nodes {
        let name = files.member(Holder::Node(node.id))?.file_name();
        let needed = hosts.entry(&node.host).or_insert_with(|| vec![authority.clone()]);
        needed.extend([Directory::certificate_file(&name), Directory::key_file(&name)]);
    }
    let client = [Directory::certificate_file(CLIENT), Directory::key_file(CLIENT)].join(" ");
    if hosts.len() > 1 {
        let directory = files.directory.path.display();
        out.line(styled(BOLD, format!("\nCopy to each host, into the directory {directory}:")))?;
        let width = hosts.keys().map(|host| host.len()).max().unwrap_or(0);
        for (host, needed) in &hosts {
            out.line(format!("  {host:width$}  {}", needed.join(" ")))?;
        }
        let text = format!("Wherever raft-ctl is used, it needs {authority} {client}.");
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
