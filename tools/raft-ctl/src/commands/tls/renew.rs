//! `tls renew`: replaces certificates before they end, and begins the change to another CA.

use std::slice;
use std::time::Duration;

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::Output;

use super::Files;
use super::object::{self, CertificateObject};
use crate::tls::{AUTHORITY, Authority, Certificate, IfExists, Serial, Subject, new_key};

const DAY: Duration = Duration::from_secs(24 * 3600);
const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(3650);
const LIFETIME: Duration = DAY.saturating_mul(365);

pub(super) fn run(
    names: &[String],
    wants_new_key: bool,
    valid: Option<Duration>,
    files: &Files,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &files.directory;
    if names.iter().any(|name| name == AUTHORITY) {
        if names.len() > 1 {
            return Err(CliError::usage("ca is renewed alone")
                .hint("all hosts need the new ca.pem before the other certificates are renewed"));
        }
        return renew_authority(valid.unwrap_or(AUTHORITY_LIFETIME), files, out);
    }
    let mut names = names.to_vec();
    if names.is_empty() {
        names = directory.names()?;
        names.retain(|name| name != AUTHORITY);
    }
    let mut present = Vec::new();
    for name in &names {
        let certificate = files.existing(name)?.remove(0);
        let subject = match (&certificate.name, Subject::gate_of(name)) {
            (Some(member), _) => files.member(member.holder().clone())?,
            (None, Some(host)) => Subject::Gate(host.to_owned()),
            (None, None) => {
                let text = format!("{name}.pem is for no node, user or gate of a cluster");
                return Err(CliError::usage(text)
                    .hint("renew it with the program that made it; nothing was written"));
            }
        };
        present.push((name, certificate, subject));
    }
    let authority = directory.signer()?;
    let revocations = directory.all_revocations(&authority)?;
    let mut made = Vec::new();
    for (file, certificate, subject) in present {
        // After a revocation, the holder begins anew: somebody else may have the key.
        let is_revoked = revocations.contains(&certificate);
        let serial = if is_revoked { Serial::first() } else { certificate.serial.next() };
        let kept = if is_revoked || wants_new_key { None } else { directory.key(file)? };
        let key = kept.map_or_else(|| directory.create_key(file, IfExists::Replace), Ok)?;
        let certificate = authority.issue(&subject, serial, &key, valid.unwrap_or(LIFETIME))?;
        directory.write_certificates(file, slice::from_ref(&certificate), IfExists::Replace)?;
        made.push(CertificateObject::new(file, Some(&certificate), directory));
    }
    if !object::print(&made, directory, out)? || directory.is_dry {
        return Ok(());
    }
    out.words("Copy them to their hosts. Running nodes notice new files by themselves.", 0)
}

/// Makes another CA, which signs from now on. The earlier ones stay in ca.pem,
/// so that nodes accept certificates of both.
fn renew_authority(lifetime: Duration, files: &Files, out: &mut Output) -> Result<(), CliError> {
    let directory = &files.directory;
    let earlier = files.existing(AUTHORITY)?;
    // It must be there, or its certificates can't be revoked any more.
    directory.authority()?;
    let authority = Authority::create(&files.config.cluster.name, new_key()?, lifetime)?;
    let all: Vec<Certificate> = [vec![authority.certificate.clone()], earlier].concat();
    // While only the first of the two files is written, the earlier key still belongs to ca.pem.
    directory.write_certificates(AUTHORITY, &all, IfExists::Replace)?;
    directory.replace_key(AUTHORITY, authority.key())?;
    let made = [CertificateObject::new(AUTHORITY, Some(&authority.certificate), directory)];
    if !object::print(&made, directory, out)? || directory.is_dry {
        return Ok(());
    }
    out.line("ca.pem now has the new and the earlier CA. Next:")?;
    out.line("  1. copy ca.pem to every host")?;
    out.line("  2. `raft-ctl tls renew`, and copy the new certificates")?;
    out.line("  3. `raft-ctl tls revoke ca`, and copy ca.pem again")
}
