//! `tls revoke`: withdraws certificates, and earlier CAs.

use std::slice;

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{Output, counted};

use super::Files;
use super::object::Written;
use crate::tls::{AUTHORITY, IfExists};

pub(super) fn run(names: &[String], files: &Files, out: &mut Output) -> Result<(), CliError> {
    let directory = &files.directory;
    if names.iter().any(|name| name == AUTHORITY) {
        if names.len() > 1 {
            return Err(CliError::usage("ca is revoked alone; nothing was written"));
        }
        return revoke_earlier_authorities(files, out);
    }
    let authority = directory.authority()?;
    if directory.certificates(AUTHORITY)?.is_some_and(|all| all.len() > 1) {
        // The key of the earlier CA is gone, and only that could revoke what it has signed.
        return Err(CliError::usage("the change to another CA isn't finished")
            .hint(
                "run `raft-ctl tls renew --new-key`, copy the new files to their hosts, then run \
                 `raft-ctl tls revoke ca`, which ends all earlier certificates; nothing was written",
            ));
    }
    let mut certificates = Vec::new();
    for name in names {
        certificates.push(files.existing(name)?.remove(0));
    }
    let mut revocations = directory.all_revocations(&authority)?;
    revocations.add(&authority, &certificates)?;
    directory.write_revocations(&revocations)?;
    let revoked = revocations.count();
    if out.is_json() {
        return Written::Revocations { names, revoked }.print_json(directory, out);
    }
    let done = if directory.is_dry { "would list" } else { "lists" };
    let revoked = counted(revoked, "certificate", "certificates");
    let names = names.join(" ");
    let text = format!(
        "revoked.pem {done} {revoked}. If they are still needed, run `raft-ctl tls renew {names}` \
         and copy the new certificates and keys first. Then copy revoked.pem to every node."
    );
    out.words(&text, 0)
}

/// Leaves only the CA in ca.pem that signs now.
fn revoke_earlier_authorities(files: &Files, out: &mut Output) -> Result<(), CliError> {
    let directory = &files.directory;
    let authority = directory.authority()?.certificate;
    if directory.certificates(AUTHORITY)?.is_some_and(|all| all.len() == 1) {
        return Err(CliError::usage("ca.pem has only one CA")
            .hint("`raft-ctl tls renew ca` makes the next one; nothing was written"));
    }
    let mut old = Vec::new();
    for name in directory.names()? {
        let chain = directory.certificates(&name)?;
        if name != AUTHORITY && chain.is_some_and(|chain| !chain[0].is_signed_by(&authority)) {
            old.push(name);
        }
    }
    if !old.is_empty() {
        let message = format!("{} would no longer be accepted", old.join(", "));
        return Err(CliError::usage(message).hint(format!(
            "run `raft-ctl tls renew {}` and copy the new certificates first; nothing was written",
            old.join(" ")
        )));
    }
    directory.write_certificates(AUTHORITY, slice::from_ref(&authority), IfExists::Replace)?;
    match out.is_json() {
        true => {
            let names = &[AUTHORITY.to_owned()];
            let revoked = directory.revocations()?.unwrap_or_default().count();
            Written::Revocations { names, revoked }.print_json(directory, out)
        }
        false if directory.is_dry => out.line("ca.pem would keep only the present CA"),
        false => out.line("ca.pem has only the present CA. Copy it to every host."),
    }
}
