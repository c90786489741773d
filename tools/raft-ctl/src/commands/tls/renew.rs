//! `tls renew`: replaces certificates before they expire, or starts a CA rotation.

use std::slice;
use std::time::Duration;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{Output, print_note};

use super::ClusterPki;
use super::display::{self, CertificateJson};
use crate::tls::{
    CA_STEM, Certificate, CertificateAuthority, CertificateSerial, IfExists, Subject, generate_key,
};

const DAY: Duration = Duration::from_secs(24 * 3600);
const DEFAULT_CA_VALIDITY: Duration = DAY.saturating_mul(3650);
const DEFAULT_VALIDITY: Duration = DAY.saturating_mul(365);

/// Renews the certificates `NAME.pem` for the file stems in `names`, or those of [`default_stems`]
/// if `names` is empty.
pub(super) fn run(
    names: &[String],
    rotate_key: bool,
    validity: Option<Duration>,
    pki: &ClusterPki,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &pki.directory;
    if names.iter().any(|name| name == CA_STEM) {
        if names.len() > 1 {
            return Err(CliError::usage("ca must be renewed separately")
                .hint("all hosts need the new ca.pem before the other certificates are renewed"));
        }
        return renew_authority(validity.unwrap_or(DEFAULT_CA_VALIDITY), pki, out);
    }
    let names = if names.is_empty() { default_stems(pki)? } else { names.to_vec() };
    let issued = renew_certificates(&names, rotate_key, validity, pki)?;
    // `print_certificates` returns `false` if the output isn't for humans, so that no advice may
    // follow.
    if !display::print_certificates(&issued, directory, out)? || directory.dry_run {
        return Ok(());
    }
    out.print_wrapped("Copy them to their hosts. Running nodes reload the files automatically.", 0)
}

/// Replaces the certificates of nodes, users and gates with these file stems.
pub(super) fn renew_certificates(
    names: &[String],
    rotate_key: bool,
    validity: Option<Duration>,
    pki: &ClusterPki,
) -> Result<Vec<CertificateJson>, CliError> {
    let directory = &pki.directory;
    let mut renewals = Vec::new();
    for name in names {
        let certificate = pki.require_certificates(name)?.remove(0);
        let subject = match (&certificate.name, Subject::parse_gate_host(name)) {
            (Some(member), _) => pki.member_subject(member.subject().clone())?,
            (None, Some(host)) => Subject::Gate(host.to_owned()),
            (None, None) => {
                let message = format!("{name}.pem isn't for a node, user or gate of a cluster");
                return Err(CliError::usage(message)
                    .hint("renew it with the program that made it; nothing was written"));
            }
        };
        renewals.push((name, certificate, subject));
    }
    let authority = directory.load_unexpired_authority()?;
    let revocations = directory.require_revocations(&authority)?;
    let mut issued = Vec::new();
    for (stem, certificate, subject) in renewals {
        // A revoked certificate gets a new key and an unrelated serial number, since its key may be
        // compromised.
        let is_revoked = revocations.contains(&certificate);
        let serial = if is_revoked {
            CertificateSerial::generate()
        } else {
            certificate.serial.next_renewal()
        };
        let existing_key =
            if is_revoked || rotate_key { None } else { directory.read_key(stem)? };
        let key = existing_key.map_or_else(|| directory.create_key(stem, IfExists::Replace), Ok)?;
        let certificate =
            authority.issue(&subject, serial, &key, validity.unwrap_or(DEFAULT_VALIDITY))?;
        directory.write_certificates(stem, slice::from_ref(&certificate), IfExists::Replace)?;
        issued.push(CertificateJson::new(stem, Some(&certificate), directory));
    }
    Ok(issued)
}

/// Lists the certificates that this tool has issued for this cluster, and hasn't revoked. A renewal
/// would turn any other into one that its users reject, or let a revoked holder in again.
fn default_stems(pki: &ClusterPki) -> Result<Vec<String>, CliError> {
    let revocations = pki.directory.read_revocations()?.unwrap_or_default();
    let mut stems = Vec::new();
    for stem in pki.directory.list_stems()?.into_iter().filter(|stem| stem != CA_STEM) {
        let certificate = pki.require_certificates(&stem)?.remove(0);
        if is_foreign_gate_certificate(&stem, &certificate) {
            print_note(&format!("{stem}.pem is from another issuer, and is left unchanged"));
            continue;
        }
        if revocations.contains(&certificate) {
            let renew = pki.suggest("renew", &[&stem]);
            print_note(&format!(
                "{stem}.pem is revoked, and is left unchanged: delete it and its key, or run {renew}"
            ));
            continue;
        }
        if let Some(name) = &certificate.name
            && pki.member_subject(name.subject().clone())? != Subject::Member(name.clone())
        {
            let message = format!(
                "{stem}.pem belongs to the cluster {}, but the configuration has Name = {}",
                name.cluster(),
                pki.config.cluster.name
            );
            return Err(CliError::new(ErrorCode::WrongCluster, message).hint(
                "give each cluster its own Directory in [Tls]. If you have renamed the cluster, \
                 name the certificates to renew; nothing was written",
            ));
        }
        stems.push(stem);
    }
    Ok(stems)
}

/// Whether this is a gate's certificate that this tool hasn't issued. It may be from any CA.
pub(super) fn is_foreign_gate_certificate(stem: &str, certificate: &Certificate) -> bool {
    Subject::parse_gate_host(stem).is_some() && !certificate.serial.is_own()
}

/// Creates a new CA, which signs from now on. The previous CAs stay in ca.pem, so that nodes accept
/// both old and new certificates.
fn renew_authority(validity: Duration, pki: &ClusterPki, out: &mut Output) -> Result<(), CliError> {
    let directory = &pki.directory;
    let previous_cas = pki.require_certificates(CA_STEM)?;
    // The current CA must be available, or its certificates can't be revoked any more.
    directory.load_authority()?;
    let authority =
        CertificateAuthority::create(&pki.config.cluster.name, generate_key()?, validity)?;
    let bundle: Vec<Certificate> = [vec![authority.certificate.clone()], previous_cas].concat();
    // Write ca.pem first, so that the previous key still matches it until the key is replaced too.
    directory.write_certificates(CA_STEM, &bundle, IfExists::Replace)?;
    directory.replace_key(CA_STEM, authority.key())?;
    let issued = [CertificateJson::new(CA_STEM, Some(&authority.certificate), directory)];
    if !display::print_certificates(&issued, directory, out)? || directory.dry_run {
        return Ok(());
    }
    out.print_line("ca.pem now has the new and the previous CA. Next:")?;
    out.print_line("  1. copy ca.pem to every host, also those of gates and clients")?;
    out.print_line(format!(
        "  2. `{} tls renew`, and copy the new certificates",
        directory.raft_ctl
    ))?;
    out.print_line(format!("  3. {}, and copy ca.pem again", pki.suggest("revoke", &[CA_STEM])))
}
