//! `tls revoke`: revokes certificates, or removes the previous CAs after a rotation.

use std::slice;

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::Output;

use super::ClusterPki;
use super::display::WrittenFilesJson;
use super::renew::is_foreign_gate_certificate;
use super::revoke_leaves::{self, RevokeOptions};
use crate::tls::{CA_STEM, Certificate, IfExists};

pub(super) fn run(
    names: &[String],
    options: RevokeOptions<'_>,
    pki: &ClusterPki,
    out: &mut Output,
) -> Result<(), CliError> {
    if names.iter().any(|name| name == CA_STEM) {
        if names.len() > 1 {
            return Err(CliError::usage("ca must be revoked separately; nothing was written"));
        }
        return revoke_previous_authorities(pki, out);
    }
    revoke_leaves::run(names, options, pki, out)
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
    let revocations = directory.read_revocations()?.unwrap_or_default();
    let mut outdated_stems = Vec::new();
    for stem in directory.list_stems()? {
        let is_outdated = |chain: Vec<Certificate>| {
            !chain[0].is_signed_by(&ca_certificate)
                && !is_foreign_gate_certificate(&stem, &chain[0])
                && !revocations.contains(&chain[0])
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
        let revoked = revocations.revoked_count();
        WrittenFilesJson::Revocations { names, revoked }.print_json(directory, out)
    } else if directory.dry_run {
        out.print_line("ca.pem would keep only the current CA")
    } else {
        out.print_line("ca.pem has only the current CA. Copy it to every host.")
    }
}
