//! `tls revoke NAME`: revokes the certificates of nodes and users, in the cluster's log and in
//! revoked.pem.

use std::fs;
use std::path::Path;

use raft_client::tls::CertificateSubject;
use raft_client::{ClientError, RejectionReason};
use raft_ctl_args::GlobalArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{Output, pluralize, print_note};
use raft_model::CertificateId;
use raft_state::kv::{PermissionChange, PermissionRejection};
use raft_state::machine::users::{Holder, REVOCATIONS_FEATURE_LEVEL, Revocation};
use raft_wire::{AdminRequest, IntendedAction, RejectionCode};

use super::ClusterPki;
use super::display::WrittenFilesJson;
use crate::commands::permissions::wait_until_applied;
use crate::tls::{CA_STEM, Certificate};

#[derive(Clone, Copy)]
pub(super) struct RevokeOptions<'a> {
    /// Whether the named certificates stay valid, and only their predecessors are revoked.
    pub(super) only_previous: bool,
    /// Whether only revoked.pem is written.
    pub(super) is_offline: bool,
    pub(super) global: &'a GlobalArgs,
}

/// A certificate to revoke.
struct Target {
    /// The certificate, with the last serial number that revoked.pem is to list.
    certificate: Certificate,
    /// The last renewal that the log is to revoke.
    id: CertificateId,
    subject: Option<CertificateSubject>,
    /// Whether the name is the path of a file.
    is_path: bool,
}

pub(super) fn run(
    names: &[String],
    options: RevokeOptions<'_>,
    pki: &ClusterPki,
    out: &mut Output,
) -> Result<(), CliError> {
    let directory = &pki.directory;
    // Whatever can fail locally is done first, so that the log and the file get the same revocations.
    let mut list = None;
    if options.is_offline || directory.key_path(CA_STEM).exists() {
        let authority = directory.load_authority()?;
        list = Some((directory.require_revocations(&authority)?, authority));
    }
    let targets = names.iter().map(|name| read_target(name, options.only_previous, pki));
    let targets: Vec<Target> = targets.collect::<Result<_, _>>()?;
    let mut listed = Vec::new();
    if let Some((revocations, authority)) = &mut list {
        if options.is_offline {
            check_list_suffices(names, &targets, &authority.certificate, pki)?;
        }
        // `tls renew` must also know of a certificate that the previous CA has signed.
        let certificates = targets.iter().map(|target| target.certificate.clone());
        listed.extend(
            certificates.filter(|it| it.serial.is_own() || it.is_signed_by(&authority.certificate)),
        );
        revocations.revoke(authority, &listed)?;
    }
    if !options.is_offline {
        revoke_in_log(names, &targets, options, pki)?;
    }
    if let Some((revocations, _)) = list.as_ref().filter(|_| !listed.is_empty()) {
        let note = (!options.is_offline).then(|| "the cluster has revoked them".to_owned());
        directory.write_revocations(revocations).map_err(|error| error.details(note))?;
    }
    if list.is_none() && !options.only_previous && !options.global.dry_run {
        print_note(
            "where the CA's key is, repeat this command, or `tls renew` there issues certificates \
             that are revoked too",
        );
    }
    let revoked = list.map_or(0, |(revocations, _)| revocations.revoked_count());
    if out.is_json() {
        return WrittenFilesJson::Revocations { names, revoked }.print_json(directory, out);
    }
    let can_renew = listed.len() == names.len() && !targets.iter().any(|target| target.is_path);
    let renew = (can_renew && !options.only_previous).then(|| pki.suggest("renew", names));
    out.print_wrapped(&describe_outcome(names, revoked, renew.as_deref(), options), 0)
}

fn describe_outcome(
    names: &[String],
    listed_count: u64,
    renew: Option<&str>,
    options: RevokeOptions<'_>,
) -> String {
    let is_dry_run = options.global.dry_run;
    if options.is_offline {
        let verb = if is_dry_run { "would list" } else { "lists" };
        let count = pluralize(listed_count, "certificate", "certificates");
        let next = match renew {
            Some(renew) => format!(
                "If they are still needed, run {renew} and copy the new certificates and keys \
                 first. Then copy"
            ),
            None => "Copy".to_owned(),
        };
        return format!("revoked.pem {verb} {count}. {next} revoked.pem to every node.");
    }
    let verb = if is_dry_run { "would revoke" } else { "has revoked" };
    let scope = if options.only_previous { "the predecessors of " } else { "" };
    let next = renew.map(|renew| format!(" Delete the files, or replace them with {renew}."));
    format!("The cluster {verb} {scope}{}.{}", names.join(", "), next.unwrap_or_default())
}

fn usage_error(message: String, hint: &str) -> CliError {
    CliError::usage(message).hint(format!("{hint}; nothing was revoked"))
}

fn read_target(name: &str, only_previous: bool, pki: &ClusterPki) -> Result<Target, CliError> {
    let path = Path::new(name);
    let is_path = name.contains('/') || path.extension().is_some_and(|it| it == "pem");
    let mut certificate =
        if is_path { read_file(path)? } else { pki.require_certificates(name)?.remove(0) };
    let mut id = certificate.id().ok_or_else(|| {
        let message = format!("{name} isn't the certificate of a node or user");
        usage_error(message, "to stop trusting a CA, remove it from ca.pem")
    })?;
    if only_previous {
        id.renewal = id.renewal.checked_sub(1).ok_or_else(|| {
            let message = format!("{name} has no predecessor from `raft-ctl tls`");
            usage_error(message, "name the file of the old certificate, without --previous")
        })?;
        certificate.serial = certificate.serial.with_predecessors().swap_remove(id.renewal.into());
    } else {
        check_is_latest(name, id, pki)?;
        // Another copy of the directory may have later renewals, or make them.
        id.renewal = u16::MAX;
    }
    let subject = certificate.resolve_subject(&pki.directory.certificate_names);
    Ok(Target { certificate, id, subject, is_path })
}

fn read_file(path: &Path) -> Result<Certificate, CliError> {
    let text = fs::read(path).map_err(|error| CliError::file_io(path, "read", &error))?;
    let mut chain = Certificate::parse_pem(&text).map_err(|reason| {
        usage_error(format!("{} can't be used: {reason}", path.display()), "name a PEM certificate")
    })?;
    Ok(chain.remove(0))
}

/// Fails if the directory has a renewal of this certificate, which may or may not be meant too.
fn check_is_latest(name: &str, id: CertificateId, pki: &ClusterPki) -> Result<(), CliError> {
    for stem in pki.directory.list_stems()? {
        // An unrelated file that is damaged must not delay a revocation.
        let chain = pki.directory.read_certificates(&stem).ok().flatten();
        if chain.and_then(|chain| chain[0].id()).is_some_and(|it| it != id && it.covers(id)) {
            let both = pki.suggest("revoke", &[&stem]);
            let hint = format!("{both} revokes both, and with --previous only the earlier ones");
            return Err(usage_error(format!("{stem}.pem is a renewal of {name}"), &hint));
        }
    }
    Ok(())
}

/// Fails unless a list that `ca` signs is enough to revoke the certificates.
fn check_list_suffices(
    names: &[String],
    targets: &[Target],
    ca: &Certificate,
    pki: &ClusterPki,
) -> Result<(), CliError> {
    if pki.directory.read_certificates(CA_STEM)?.is_some_and(|bundle| bundle.len() > 1) {
        // Only the previous CA could revoke the certificates that it signed, and its key is gone.
        return Err(CliError::usage("the CA rotation isn't finished").hint(format!(
            "leave out --offline, or run {}, copy the new files to their hosts, then run {}, which \
             invalidates all earlier certificates; nothing was written",
            pki.suggest("renew", &["--new-key"]),
            pki.suggest("revoke", &[CA_STEM])
        )));
    }
    match names.iter().zip(targets).find(|(_, target)| !target.certificate.is_signed_by(ca)) {
        Some((name, _)) => Err(usage_error(
            format!("{name} is from another CA"),
            "leave out --offline, or put that CA's revocation list into revoked.pem",
        )),
        None => Ok(()),
    }
}

fn revoke_in_log(
    names: &[String],
    targets: &[Target],
    options: RevokeOptions<'_>,
    pki: &ClusterPki,
) -> Result<(), CliError> {
    if targets.len() > usize::from(u8::MAX) {
        return Err(usage_error(
            "there are more than 255 names".to_owned(),
            "use several commands",
        ));
    }
    let revocations = targets.iter().map(|target| {
        let holder = match &target.subject {
            Some(CertificateSubject::Node(id)) => Holder::Node(*id),
            Some(CertificateSubject::User(user)) => Holder::User(user),
            None => Holder::Unknown,
        };
        Revocation { certificate: target.id, holder }
    });
    let change = PermissionChange::RevokeCertificates(revocations.collect());
    let flags = ["--offline"].into_iter().chain(options.only_previous.then_some("--previous"));
    let args: Vec<&str> = flags.chain(names.iter().map(String::as_str)).collect();
    let offline = pki.suggest("revoke", &args);
    let offline = format!("{offline} writes only revoked.pem, which you copy to every node");
    let context = Context::new(options.global.clone()).map_err(|error| error.detail(&offline))?;
    if options.global.dry_run {
        return check_change(&change, &offline, &context);
    }
    let response = context.client().change_permissions(&change);
    let response = response.map_err(|error| explain_failure(&error, &offline, &context))?;
    response.answer.map_err(rejection_error)?;
    wait_until_applied(response.id.index.0, &context);
    Ok(())
}

/// Fails as the cluster would, without changing anything.
fn check_change(
    change: &PermissionChange<'_>,
    offline: &str,
    context: &Context,
) -> Result<(), CliError> {
    let explain = |error: ClientError| explain_failure(&error, offline, context);
    let mut client = context.client();
    // Only an admin may read this, and the node is up to date afterwards.
    let permissions = client.permissions().map_err(explain)?.answer;
    let level = client.status().map_err(explain)?.feature_level;
    if level < REVOCATIONS_FEATURE_LEVEL {
        let message = format!("the cluster's feature level is {level}");
        return Err(CliError::new(ErrorCode::Unsupported, message).hint(upgrade_hint(offline)));
    }
    let mut command = Vec::new();
    change.encode(&mut command);
    let request = AdminRequest::CheckPermission(IntendedAction::Write(command.into()));
    client.admin_request(&request).map_err(explain)?;
    permissions.with_change(change).map(drop).map_err(rejection_error)
}

fn rejection_error(rejection: PermissionRejection) -> CliError {
    CliError::new(ErrorCode::BadPermissions, rejection.to_string())
}

fn upgrade_hint(offline: &str) -> String {
    format!(
        "a revocation needs feature level {REVOCATIONS_FEATURE_LEVEL}, which follows the upgrade \
         of all members; nothing was revoked. Until then, {offline}"
    )
}

fn explain_failure(error: &ClientError, offline: &str, context: &Context) -> CliError {
    let generic = || diagnose::to_cli_error(error, context);
    let ClientError::Refused(rejected) = error else {
        return generic().hint("the certificates may or may not be revoked: run the command again");
    };
    match &rejected.reason {
        RejectionReason::Node { code: RejectionCode::BadMembers, text } => {
            CliError::new(ErrorCode::BadPermissions, text).hint(
                "to replace a stolen key, run `tls renew --new-key NAME`, put the new files to \
                 use, and then run `tls revoke --previous NAME`",
            )
        }
        _ if error.is_permission_denied() => generic(),
        _ if error.is_unsupported() => generic().hint(upgrade_hint(offline)),
        _ => generic().detail(format!("without the cluster, {offline}")),
    }
}
