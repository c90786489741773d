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

use raft_node::config::{Config, Tls};
use raft_node::daemon::keep_secrets;
use raft_node::tls::{CertificateName, Holder};

use self::object::CertificateObject;
use crate::cli::{Global, TlsCommand};
use crate::context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::tls::{Authority, Certificate, Directory, Serial, Subject};

pub(crate) fn run(
    command: &TlsCommand,
    global: &Global,
    out: &mut Output,
) -> Result<Exit, CliError> {
    // That of the CA is the most valuable key.
    keep_secrets();
    let loaded = context::configuration(global)?;
    let directory = Directory::new(loaded.tls(), global.dry_run);
    let (settings, gate) = (loaded.tls().clone(), loaded.gate().certificate_files());
    let files = Files { directory, config: loaded.config, settings, gate };
    if matches!(command, TlsCommand::Init { .. }) {
        files.directory.create()?;
    }
    let is_there = files.directory.path.exists();
    let writes = is_there && !global.dry_run && !matches!(command, TlsCommand::Show);
    let _lock = writes.then(|| files.directory.lock()).transpose()?;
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
    /// The node or user in the cluster of raft.ini.
    fn member(&self, holder: Holder) -> Result<Subject, CliError> {
        let refused = |text: String| CliError::usage(text).hint("nothing was written");
        let name = CertificateName::new(holder, &self.config.cluster.name)
            .map_err(|error| refused(error.to_string()))?;
        let (names, written) = (&self.settings.names, [format!("DNS:{name}")]);
        let is_listed = match name.holder() {
            Holder::Node(id) => names.of_node(*id).contains(&written[0]),
            Holder::User(user) => names.user(&written).is_some_and(|(it, _)| it == *user),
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
            let key = self.directory.create_key(name, false)?;
            let certificate = authority.issue(subject, Serial::first(), &key, lifetime)?;
            self.directory.write_certificates(name, slice::from_ref(&certificate), false)?;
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
