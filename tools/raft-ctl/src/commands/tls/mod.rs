//! `tls`: the certificates with which nodes and clients identify themselves.

mod check;
mod init;
mod issue;
mod object;
mod renew;
mod revoke;
mod show;
mod table;

use std::path::PathBuf;

use raft_node::config::{Config, Tls};
use raft_node::daemon::keep_secrets;
use raft_node::tls::{CertificateName, Holder};

use crate::cli::{Global, TlsCommand};
use crate::context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::tls::{Directory, Subject};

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
    let files = Files { directory, config: loaded.config, settings, gate, is_dry: global.dry_run };
    if matches!(command, TlsCommand::Init(_)) {
        files.directory.create()?;
    }
    let is_there = files.directory.path.exists();
    let writes = is_there && !global.dry_run && !matches!(command, TlsCommand::Show);
    let _lock = writes.then(|| files.directory.lock()).transpose()?;
    match command {
        TlsCommand::Init(args) => init::run(args, &files, out),
        TlsCommand::Issue(args) => issue::run(args, &files, out),
        TlsCommand::Renew(args) => renew::run(args, &files, out),
        TlsCommand::Revoke(args) => revoke::run(args, &files, out),
        TlsCommand::Show => show::run(&files, out),
    }
}

/// The certificates of the cluster of a raft.ini.
struct Files {
    directory: Directory,
    config: Config,
    settings: Tls,
    /// The certificate and the key in `[Gate]`.
    gate: Option<(PathBuf, PathBuf)>,
    is_dry: bool,
}

impl Files {
    /// The node or user in the cluster of raft.ini.
    fn member(&self, holder: Holder) -> Result<Subject, CliError> {
        CertificateName::new(holder, &self.config.cluster.name)
            .map(Subject::Member)
            .map_err(|error| CliError::usage(error.to_string()).hint("nothing was written"))
    }

    /// The error for a certificate that doesn't exist.
    fn missing(&self, name: &str) -> CliError {
        let names = self.directory.names().unwrap_or_default();
        CliError::usage(format!(
            "{} doesn't exist",
            self.directory.shown(&Directory::certificate_file(name))
        ))
        .hint(match names.is_empty() {
            true => "`raft-ctl tls init` makes certificates".to_owned(),
            false => format!("there are {}; nothing was written", names.join(", ")),
        })
    }
}
