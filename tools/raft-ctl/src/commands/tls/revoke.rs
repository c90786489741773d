//! `tls revoke`: revokes certificates, or removes the previous CAs after a rotation.

use std::slice;

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{Output, pluralize};

use super::ClusterPki;
use super::display::WrittenFilesJson;
use super::renew::is_foreign_gate_certificate;
use crate::tls::{CA_STEM, Certificate, IfExists};

pub(super) fn run(names: &[String], pki: &ClusterPki, out: &mut Output) -> Result<(), CliError> {
    let directory = &pki.directory;
    if names.iter().any(|name| name == CA_STEM) {
        if names.len() > 1 {
            return Err(CliError::usage("ca must be revoked separately; nothing was written"));
        }
        return revoke_previous_authorities(pki, out);
    }
    let authority = directory.load_authority()?;
    if directory.read_certificates(CA_STEM)?.is_some_and(|bundle| bundle.len() > 1) {
        // Only the previous CA could revoke the certificates that it signed, and its key is gone.
        return Err(CliError::usage("the CA rotation isn't finished").hint(format!(
            "run {}, copy the new files to their hosts, then run {}, which invalidates all earlier \
             certificates; nothing was written",
            pki.suggest("renew", &["--new-key"]),
            pki.suggest("revoke", &[CA_STEM])
        )));
    }
    let mut certificates = Vec::new();
    for name in names {
        certificates.push(pki.require_certificates(name)?.remove(0));
    }
    let mut revocations = directory.require_revocations(&authority)?;
    revocations.revoke(&authority, &certificates)?;
    directory.write_revocations(&revocations)?;
    let revoked = revocations.revoked_count();
    if out.is_json() {
        return WrittenFilesJson::Revocations { names, revoked }.print_json(directory, out);
    }
    let verb = if directory.dry_run { "would list" } else { "lists" };
    let revoked = pluralize(revoked, "certificate", "certificates");
    let renew = pki.suggest("renew", names);
    let text = format!(
        "revoked.pem {verb} {revoked}. If they are still needed, run {renew} and copy the new \
         certificates and keys first. Then copy revoked.pem to every node."
    );
    out.print_wrapped(&text, 0)
}

/// Removes every CA except the current one from ca.pem.
fn revoke_previous_authorities(pki: &ClusterPki, out: &mut Output) -> Result<(), CliError> {
    let directory = &pki.directory;
    let ca_certificate = directory.load_authority()?.certificate;
    if directory.read_certificates(CA_STEM)?.is_some_and(|bundle| bundle.len() == 1) {
        let renew = pki.suggest("renew", &[CA_STEM]);
        return Err(CliError::usage("ca.pem has only one CA")
            .hint(format!("{renew} creates the next one; nothing was written")));
    }
    let mut outdated_stems = Vec::new();
    for stem in directory.list_stems()? {
        let is_outdated = |chain: Vec<Certificate>| {
            !chain[0].is_signed_by(&ca_certificate)
                && !is_foreign_gate_certificate(&stem, &chain[0])
        };
        if stem != CA_STEM && directory.read_certificates(&stem)?.is_some_and(is_outdated) {
            outdated_stems.push(stem);
        }
    }
    if !outdated_stems.is_empty() {
        let message = format!("{} would no longer be accepted", outdated_stems.join(", "));
        return Err(CliError::usage(message).hint(format!(
            "run {} and copy the new certificates first; nothing was written",
            pki.suggest("renew", &outdated_stems)
        )));
    }
    directory.write_certificates(CA_STEM, slice::from_ref(&ca_certificate), IfExists::Replace)?;
    if out.is_json() {
        let names = &[CA_STEM.to_owned()];
        let revoked = directory.read_revocations()?.unwrap_or_default().revoked_count();
        WrittenFilesJson::Revocations { names, revoked }.print_json(directory, out)
    } else if directory.dry_run {
        out.print_line("ca.pem would keep only the current CA")
    } else {
        out.print_line("ca.pem has only the current CA. Copy it to every host.")
    }
}
