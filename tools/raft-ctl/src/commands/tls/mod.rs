//! `tls`: manages the certificates with which nodes and clients authenticate.

mod check;
mod display;
pub(super) mod hosts;
mod init;
mod issue;
mod nodes;
mod renew;
mod revoke;
mod rotation;
mod show;

use std::cell::OnceCell;
use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use raft_client::tls::{CertificateName, CertificateSubject};
use raft_ctl_args::{GlobalArgs, TlsCommand};
use raft_ctl_core::context::{self, Context};
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::{Output, shell_quote};
use raft_ops::config::{Config, TlsConfig};
use raft_ops::daemon::disable_core_dumps;

use self::display::CertificateJson;
use self::revoke::RevokeOptions;
use crate::tls::{
    CA_STEM, Certificate, CertificateAuthority, CertificateSerial, IfExists, Subject, TlsDirectory,
};

pub(crate) fn run(
    command: &TlsCommand,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    // This process will hold private keys, even that of the CA.
    disable_core_dumps();
    let loaded_config = context::load_config(global)?;
    let directory =
        TlsDirectory::new(loaded_config.tls(), global.dry_run, context::command_prefix(global));
    let settings = loaded_config.tls().clone();
    let gate_files = loaded_config.gate().certificate_files();
    let config = loaded_config.config;
    let pki = ClusterPki {
        directory,
        config,
        settings,
        gate_files,
        global: global.clone(),
        context: OnceCell::new(),
    };
    if matches!(command, TlsCommand::Init { .. }) {
        pki.directory.create()?;
    }
    let dir_exists = pki.directory.path.exists();
    let needs_lock = dir_exists && !global.dry_run && !matches!(command, TlsCommand::Show);
    // The lock is held until this function returns.
    let _lock = if needs_lock { Some(pki.directory.lock()?) } else { None };
    match command {
        TlsCommand::Init { valid: validity, ca_valid: ca_validity } => {
            init::run(*validity, *ca_validity, &pki, out)?
        }
        TlsCommand::Issue { names, valid: validity } => issue::run(names, *validity, &pki, out)?,
        TlsCommand::Renew { names, new_key, valid: validity, offline } => {
            rotation::check_renewal(names, *offline, &pki)?;
            renew::run(names, *new_key, *validity, &pki, out)?
        }
        TlsCommand::Revoke { names, previous: false, keep, offline } if *names == [CA_STEM] => {
            rotation::remove_previous_cas(keep.as_deref(), *offline, &pki, out)?
        }
        TlsCommand::Revoke { keep: Some(_), .. } => {
            return Err(CliError::usage("--keep applies only to `tls revoke ca`"));
        }
        TlsCommand::Revoke { names, .. } if names.iter().any(|name| name == CA_STEM) => {
            let message = "ca must be revoked separately, without --previous; nothing was written";
            return Err(CliError::usage(message));
        }
        TlsCommand::Revoke { names, previous, offline, .. } => {
            let options = RevokeOptions { only_previous: *previous, is_offline: *offline, global };
            revoke::run(names, options, &pki, out)?
        }
        TlsCommand::Show => return show::run(&pki, out),
    }
    hosts::update_directories(&pki);
    Ok(Exit::Success)
}

/// A cluster's public key infrastructure (PKI): its certificate directory and the related settings
/// of raft.ini.
struct ClusterPki {
    directory: TlsDirectory,
    config: Config,
    settings: TlsConfig,
    /// The paths of the certificate and the key of the gate, from `[Gate]`.
    gate_files: Option<(PathBuf, PathBuf)>,
    /// The options with which to reach the nodes.
    global: GlobalArgs,
    /// The result of applying them, once a check has needed it. They may name a pipe.
    context: OnceCell<Result<Context, CliError>>,
}

impl ClusterPki {
    /// Formats a `tls` command for the same certificates, to be suggested in a message.
    fn suggest(&self, subcommand: &str, args: &[impl AsRef<str>]) -> String {
        let quote = |arg: &str| format!(" {}", shell_quote(arg.as_bytes()));
        let args: String = args.iter().map(|arg| quote(arg.as_ref())).collect();
        format!("`{} tls {subcommand}{args}`", self.directory.raft_ctl)
    }

    /// The subject of a certificate for this node or user. Fails if raft.ini wouldn't accept its
    /// name.
    fn member_subject(&self, holder: CertificateSubject) -> Result<Subject, CliError> {
        let usage_error = |message: String| CliError::usage(message).hint("nothing was written");
        let name = CertificateName::new(holder, &self.config.cluster.name)
            .map_err(|error| usage_error(error.to_string()))?;
        let names = &self.settings.names;
        let alternative_name = format!("DNS:{name}");
        let is_listed = match name.subject() {
            CertificateSubject::Node(id) => names.names_for_node(*id).contains(&alternative_name),
            CertificateSubject::User(user) => names
                .match_user(&[alternative_name])
                .is_some_and(|(listed_user, _)| listed_user == *user),
        };
        if names.has_rules() && !is_listed {
            return Err(usage_error(format!(
                "the certificate of {} would have the name DNS:{name}, which NodeNames and \
                 UserNames in [Tls] don't list: get it from your company's CA, or list this name",
                name.subject()
            )));
        }
        Ok(Subject::Member(name))
    }

    /// Generates a key and a first certificate for each pair of file stem and subject.
    fn issue_certificates(
        &self,
        subjects: &[(String, Subject)],
        authority: &CertificateAuthority,
        validity: Duration,
    ) -> Result<Vec<CertificateJson>, CliError> {
        rotation::check_issue(subjects, self)?;
        let mut issued = Vec::new();
        for (stem, subject) in subjects {
            let key = self.directory.create_key(stem, IfExists::Fail)?;
            let certificate =
                authority.issue(subject, CertificateSerial::generate(), &key, validity)?;
            self.directory.write_certificates(
                stem,
                slice::from_ref(&certificate),
                IfExists::Fail,
            )?;
            issued.push(CertificateJson::new(stem, Some(&certificate), &self.directory));
        }
        Ok(issued)
    }

    /// Reads the certificates in `STEM.pem`, which must exist. The result is never empty.
    fn require_certificates(&self, stem: &str) -> Result<Vec<Certificate>, CliError> {
        self.directory.read_certificates(stem)?.ok_or_else(|| {
            let stems = self.directory.list_stems().unwrap_or_default();
            let message = format!("{} doesn't exist", self.directory.pem_path(stem).display());
            CliError::usage(message).hint(if stems.is_empty() {
                format!("`{} tls init` creates certificates", self.directory.raft_ctl)
            } else {
                format!("there are {}; nothing was written", stems.join(", "))
            })
        })
    }
}
