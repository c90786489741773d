//! The directory for a host: all that its node and its gate need, laid out like /etc/raft.
//!
//! ```text
//! raft.ini
//! tls/            the CA, the admin's client.pem and client.key, and the originals of the copies
//! node-N/raft.ini
//! node-N/tls/     ca.pem, revoked.pem, node-N.pem, node-N.key, client.pem, client.key
//! ```
//!
//! A host's `client.*` are `client-N.*` in the cluster's `tls`. They name the user `host`, whom the
//! cluster doesn't have: enough to connect, and to pass on the logins of clients. Each host has its
//! own key, so that it can be revoked alone.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use raft_client::tls::CertificateSubject;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::print_note;
use raft_model::NodeId;

use crate::commands::tls::ClusterPki;
use crate::tls::{CA_STEM, CLIENT_STEM, IfExists, REVOKED_STEM, Subject};

/// The user in the client certificates of all hosts. Sentinel needs all gates to have the same. It
/// isn't `gate`, to whom a restored backup is likely to give rights.
const GATE_USER: &str = "host";

pub(super) struct HostDirectory<'a> {
    pki: &'a ClusterPki,
    id: NodeId,
    pub(super) path: PathBuf,
}

impl<'a> HostDirectory<'a> {
    pub(super) fn new(pki: &'a ClusterPki, id: NodeId) -> HostDirectory<'a> {
        let path = pki.directory.path.with_file_name(format!("node-{id}"));
        let path = path.strip_prefix(".").unwrap_or(&path).to_owned();
        HostDirectory { pki, id, path }
    }

    /// The directories that have been written, and are still there.
    pub(super) fn list(pki: &'a ClusterPki) -> Vec<HostDirectory<'a>> {
        let all = pki.config.nodes.iter().map(|node| HostDirectory::new(pki, node.id));
        // Without such a certificate, the directory is the operator's own.
        all.filter(|host| {
            host.path.join("tls").is_dir() && pki.directory.pem_path(&host.client_stem()).exists()
        })
        .collect()
    }

    pub(super) fn config_path(&self) -> PathBuf {
        self.path.join("raft.ini")
    }

    fn node_stem(&self) -> String {
        format!("node-{}", self.id)
    }

    fn client_stem(&self) -> String {
        format!("{CLIENT_STEM}-{}", self.id)
    }

    /// The file stems of the host's certificates in the cluster's directory.
    fn stems(&self) -> [String; 2] {
        [self.node_stem(), self.client_stem()]
    }

    /// The host's certificates, each with its file stem.
    pub(super) fn subjects(&self) -> Result<[(String, Subject); 2], CliError> {
        let node = self.pki.member_subject(CertificateSubject::Node(self.id))?;
        let gate = self.pki.member_subject(CertificateSubject::User(GATE_USER.to_owned()))?;
        Ok([(self.node_stem(), node), (self.client_stem(), gate)])
    }

    /// Whether the directory exists, or one of its certificates.
    pub(super) fn has_files(&self) -> bool {
        let originals = self.stems().map(|stem| self.pki.directory.key_path(&stem));
        let certificates = self.stems().map(|stem| self.pki.directory.pem_path(&stem));
        originals.iter().chain(&certificates).chain([&self.path]).any(|path| is_taken(path))
    }

    /// Creates the directory unless it exists, and fills its `tls`.
    pub(super) fn write_credentials(&self) -> Result<(), CliError> {
        if !self.pki.directory.dry_run {
            let path = self.path.join("tls");
            let result = DirBuilder::new().recursive(true).mode(0o700).create(&path);
            result.map_err(|error| CliError::file_io(&path, "created", &error))?;
            self.copy_credentials()?;
        }
        Ok(())
    }

    /// Copies the files that differ from their originals. Returns whether there were any.
    fn copy_credentials(&self) -> Result<bool, CliError> {
        let (originals, node, client) = (&self.pki.directory, self.node_stem(), self.client_stem());
        let files = [
            (originals.pem_path(CA_STEM), format!("{CA_STEM}.pem")),
            (originals.pem_path(REVOKED_STEM), format!("{REVOKED_STEM}.pem")),
            (originals.key_path(&node), format!("{node}.key")),
            (originals.pem_path(&node), format!("{node}.pem")),
            (originals.key_path(&client), format!("{CLIENT_STEM}.key")),
            (originals.pem_path(&client), format!("{CLIENT_STEM}.pem")),
        ];
        let mut has_copied = false;
        for (original, name) in files {
            let (text, mode) = read_with_mode(&original)?;
            let copy = self.path.join("tls").join(name);
            if !fs::read_to_string(&copy).is_ok_and(|copied| copied == text) {
                originals.write_file(&copy, &text, mode, IfExists::Replace)?;
                has_copied = true;
            }
        }
        Ok(has_copied)
    }
}

/// Passes changed certificates on to the hosts' directories. An outdated one would bring back an
/// expired certificate, or undo a revocation.
pub(in crate::commands::tls) fn update_directories(pki: &ClusterPki) {
    if pki.directory.dry_run {
        return;
    }
    let mut updated = Vec::new();
    for host in HostDirectory::list(pki) {
        let path = host.path.join("tls").display().to_string();
        // The command itself has succeeded, and the other hosts still need their files.
        match host.copy_credentials() {
            Ok(has_copied) => updated.extend(has_copied.then_some(path)),
            Err(error) => print_note(&format!("{path} is outdated: {}", error.message())),
        }
    }
    if !updated.is_empty() {
        print_note(&format!("the new files for each host are in {}", updated.join(", ")));
    }
}

/// Whether anything has this path, even a dangling link.
pub(super) fn is_taken(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

pub(super) fn read_with_mode(path: &Path) -> Result<(String, u32), CliError> {
    let read = || Ok((fs::read_to_string(path)?, fs::metadata(path)?.permissions().mode() & 0o777));
    read().map_err(|error| CliError::file_io(path, "read", &error))
}
