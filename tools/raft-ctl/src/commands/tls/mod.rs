//! `tls`: the certificates with which nodes and clients identify themselves.

mod check;
mod init;
mod issue;
mod object;
mod renew;
mod revoke;
mod show;

use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use raft_client::tls::{CertificateName, Holder};
use raft_ctl_args::{Global, TlsCommand};
use raft_ctl_core::context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output::Output;
use raft_ops::config::{Config, Tls};
use raft_ops::daemon::keep_secrets;

use self::object::CertificateObject;
use crate::tls::{Authority, Certificate, Directory, IfExists, Serial, Subject};

pub(crate) fn run(
    command: &TlsCommand,
    global: &Global,
    out: &mut Output,
) -> Result<Exit, CliError> {
    // This process will hold private keys, even that of the CA.
    keep_secrets();
    let loaded = context::configuration(global)?;
    let directory = Directory::new(loaded.tls(), global.dry_run);
    let settings = loaded.tls().clone();
    let gate = loaded.gate().certificate_files();
    let files = Files { directory, config: loaded.config, settings, gate };
    if matches!(command, TlsCommand::Init { .. }) {
        files.directory.create()?;
    }
    let is_there = files.directory.path.exists();
    let writes = is_there && !global.dry_run && !matches!(command, TlsCommand::Show);
    // The lock is held until this function returns.
    let _lock = if writes { Some(files.directory.lock()?) } else { None };
    match command {
        TlsCommand::Init { valid, ca_valid } => init::run(*valid, *ca_valid, &files, out)?,
        TlsCommand::Issue { names, valid } => issue::run(names, *valid, &files, out)?,
        TlsCommand::Renew { names, new_key, valid } => {
            renew::run(names, *new_key, *valid, &files, out)?
        }
        TlsCommand::Revoke { names } => revoke::run(names, &files, out)?,
        TlsCommand::Show => return show::run(&files, out),
    }
    Ok(Exit::Done)
}

/// The certificates of the cluster of a raft.ini.
struct Files {
    directory: Directory,
    config: Config,
    settings: Tls,
    /// The certificate and the key in `[Gate]`.
    gate: Option<(PathBuf, PathBuf)>,
}

impl Files {
    /// The subject of a certificate for this node or user. Fails if raft.ini wouldn't accept its name.
    fn member(&self, holder: Holder) -> Result<Subject, CliError> {
        let refused = |text: String| CliError::usage(text).hint("nothing was written");
        let name = CertificateName::new(holder, &self.config.cluster.name)
            .map_err(|error| refused(error.to_string()))?;
        let names = &self.settings.names;
        let alternative_name = format!("DNS:{name}");
        let is_listed = match name.holder() {
            Holder::Node(id) => names.of_node(*id).contains(&alternative_name),
            Holder::User(user) => {
                names.user(&[alternative_name]).is_some_and(|(listed_user, _)| listed_user == *user)
            }
        };
        if names.are_given() && !is_listed {
            return Err(refused(format!(
                "the certificate of {} would have the name DNS:{name}, which NodeNames and UserNames \
                 in [Tls] don't list: get it from your company's CA, or list this name",
                name.holder()
            )));
        }
        Ok(Subject::Member(name))
    }

    /// Makes the key and the first certificate of each subject, in files of these names.
    fn issue(
        &self,
        wanted: &[(String, Subject)],
        authority: &Authority,
        lifetime: Duration,
    ) -> Result<Vec<CertificateObject>, CliError> {
        let mut made = Vec::new();
        for (name, subject) in wanted {
            let key = self.directory.create_key(name, IfExists::Fail)?;
            let certificate = authority.issue(subject, Serial::first(), &key, lifetime)?;
            self.directory.write_certificates(
                name,
                slice::from_ref(&certificate),
                IfExists::Fail,
            )?;
            made.push(CertificateObject::new(name, Some(&certificate), &self.directory));
        }
        Ok(made)
    }

    /// The certificates in `NAME.pem`, which must exist: at least one.
    fn existing(&self, name: &str) -> Result<Vec<Certificate>, CliError> {
        self.directory.certificates(name)?.ok_or_else(|| {
            let names = self.directory.names().unwrap_or_default();
            let text = format!("{} doesn't exist", self.directory.pem_path(name).display());
            CliError::usage(text).hint(match names.is_empty() {
                true => "`raft-ctl tls init` makes certificates".to_owned(),
                false => format!("there are {}; nothing was written", names.join(", ")),
            })
        })
    }
}
