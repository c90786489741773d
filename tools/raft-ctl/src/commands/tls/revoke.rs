//! `tls revoke`: revokes certificates.

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{Output, pluralize};

use super::ClusterPki;
use super::display::WrittenFilesJson;
use crate::tls::CA_STEM;

pub(super) fn run(names: &[String], pki: &ClusterPki, out: &mut Output) -> Result<(), CliError> {
    let directory = &pki.directory;
    if names.iter().any(|name| name == CA_STEM) {
        return Err(CliError::usage("ca must be revoked separately; nothing was written"));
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
