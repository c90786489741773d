//! Reads and writes the directory that holds a cluster's certificates and keys.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ops::config::{CertificateNames, TlsConfig};
use raft_storage::{Disk, RealDisk, sync_all};
use rcgen::KeyPair;
use tempfile::NamedTempFile;

use super::authority::{CertificateAuthority, generate_key};
use super::certificate::Certificate;
use super::key;
use super::revocations::RevocationLists;

/// The file stem of the CA's certificate and key.
pub(crate) const CA_STEM: &str = "ca";

/// The file stem of the certificate and key with which clients on this host authenticate.
pub(crate) const CLIENT_STEM: &str = "client";

/// The file stem of the certificate revocation lists.
pub(crate) const REVOKED_STEM: &str = "revoked";

/// The file modes of a certificate, which is world-readable, and of a private key.
const PUBLIC_MODE: u32 = 0o644;
const PRIVATE_MODE: u32 = 0o600;
const GROUP_READ_BIT: u32 = 0o040;

/// What a write does if its file exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfExists {
    Fail,
    Replace,
}

/// The directory with a cluster's certificates and keys. The key for the certificate `STEM.pem` is
/// `STEM.key`. raft.ini may override the paths of `ca.pem` and `revoked.pem`.
pub(crate) struct TlsDirectory {
    pub(crate) path: PathBuf,
    ca_path: PathBuf,
    revoked_path: PathBuf,
    /// Maps the names in certificates to nodes and users.
    pub(crate) certificate_names: CertificateNames,
    /// If set, all writes are skipped.
    pub(crate) dry_run: bool,
    /// The start of a suggested command for this directory.
    pub(crate) raft_ctl: String,
}

impl TlsDirectory {
    pub(crate) fn new(settings: &TlsConfig, dry_run: bool, raft_ctl: String) -> TlsDirectory {
        TlsDirectory {
            path: settings.directory.clone(),
            ca_path: settings.ca_file(),
            revoked_path: settings.revoked_file(),
            certificate_names: settings.names.clone(),
            dry_run,
            raft_ctl,
        }
    }

    /// Returns the path of `STEM.pem`.
    pub(crate) fn pem_path(&self, stem: &str) -> PathBuf {
        match stem {
            CA_STEM => self.ca_path.clone(),
            REVOKED_STEM => self.revoked_path.clone(),
            _ => self.path.join(format!("{stem}.pem")),
        }
    }

    pub(crate) fn key_path(&self, stem: &str) -> PathBuf {
        self.path.join(format!("{stem}.key"))
    }

    /// Formats a path relative to the directory, or in full if the file is elsewhere.
    pub(crate) fn display_path(&self, path: &Path) -> String {
        path.strip_prefix(&self.path).unwrap_or(path).display().to_string()
    }

    /// Takes an exclusive lock on the directory, waiting for any other command that is writing to
    /// it. Dropping the returned file releases the lock.
    pub(crate) fn lock(&self) -> Result<File, CliError> {
        let result =
            File::open(&self.path).and_then(|directory| directory.lock().map(|()| directory));
        result.map_err(|error| CliError::file_io(&self.path, "locked", &error))
    }

    /// Creates the directory, accessible only to its owner, unless it exists.
    pub(crate) fn create(&self) -> Result<(), CliError> {
        if self.dry_run {
            return Ok(());
        }
        let result = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        result.map_err(|error| CliError::file_io(&self.path, "created", &error))
    }

    /// Lists the file stems of all certificates in the directory.
    pub(crate) fn list_stems(&self) -> Result<Vec<String>, CliError> {
        let read_error = |error| CliError::file_io(&self.path, "read", &error);
        let mut stems = Vec::new();
        if self.ca_path.exists() {
            stems.push(CA_STEM.to_owned());
        }
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(stems),
            entries => entries.map_err(read_error)?,
        };
        // raft.ini may give these two files any name.
        let special_paths: Vec<PathBuf> = [&self.ca_path, &self.revoked_path]
            .iter()
            .filter_map(|path| fs::canonicalize(path).ok())
            .collect();
        for entry in entries {
            let entry = entry.map_err(read_error)?;
            let file_name = entry.file_name();
            let stem = file_name.to_str().and_then(|file_name| file_name.strip_suffix(".pem"));
            let Some(stem) = stem.filter(|stem| !stem.starts_with('.')) else { continue };
            let has_special_name = stem == CA_STEM || stem == REVOKED_STEM;
            let has_special_path =
                fs::canonicalize(entry.path()).is_ok_and(|path| special_paths.contains(&path));
            if !has_special_name && !has_special_path {
                stems.push(stem.to_owned());
            }
        }
        // The CA first, and node 10 after node 9.
        stems.sort_by_key(|stem| (stem != CA_STEM, stem.len(), stem.clone()));
        Ok(stems)
    }

    /// Reads the certificates in `STEM.pem`, if the file exists. The list is never empty.
    pub(crate) fn read_certificates(
        &self,
        stem: &str,
    ) -> Result<Option<Vec<Certificate>>, CliError> {
        parse_file(&self.pem_path(stem), Certificate::parse_pem)
    }

    /// Reads the key in `STEM.key`, if the file exists.
    pub(crate) fn read_key(&self, stem: &str) -> Result<Option<KeyPair>, CliError> {
        parse_file(&self.key_path(stem), key::parse_pem)
    }

    /// Generates a key, and writes it to `STEM.key`. An existing key is never reused: it may have
    /// been stolen, and its certificate removed for that reason.
    pub(crate) fn create_key(&self, stem: &str, if_exists: IfExists) -> Result<KeyPair, CliError> {
        let key = generate_key()?;
        self.write_file(&self.key_path(stem), &key.serialize_pem(), PRIVATE_MODE, if_exists)?;
        Ok(key)
    }

    pub(crate) fn replace_key(&self, stem: &str, key: &KeyPair) -> Result<(), CliError> {
        self.write_file(&self.key_path(stem), &key.serialize_pem(), PRIVATE_MODE, IfExists::Replace)
    }

    /// Writes `STEM.pem`.
    pub(crate) fn write_certificates(
        &self,
        stem: &str,
        certificates: &[Certificate],
        if_exists: IfExists,
    ) -> Result<(), CliError> {
        let text: String = certificates.iter().map(Certificate::to_pem).collect();
        self.write_file(&self.pem_path(stem), &text, PUBLIC_MODE, if_exists)
    }

    /// Reads the revocation lists, if the file exists.
    pub(crate) fn read_revocations(&self) -> Result<Option<RevocationLists>, CliError> {
        parse_file(&self.revoked_path, RevocationLists::from_pem)
    }

    /// Reads the revocation lists so that `authority` can extend them. Fails if the file is
    /// missing, since a new file would make previously revoked certificates valid again.
    pub(crate) fn require_revocations(
        &self,
        authority: &CertificateAuthority,
    ) -> Result<RevocationLists, CliError> {
        match self.read_revocations()? {
            Some(revocations) if revocations.is_empty() => self.init_revocations(authority),
            Some(revocations) => Ok(revocations),
            None => Err(CliError::new(
                ErrorCode::Configuration,
                format!(
                    "{} is missing, so revoked certificates aren't known",
                    self.revoked_path.display()
                ),
            )
            .hint(
                "restore it, for example from a node; if no certificate was ever revoked, \
                 create it as an empty file; nothing was written",
            )),
        }
    }

    /// Adds an empty list for a CA that hasn't revoked anything yet.
    pub(crate) fn init_revocations(
        &self,
        authority: &CertificateAuthority,
    ) -> Result<RevocationLists, CliError> {
        let mut revocations = self.read_revocations()?.unwrap_or_default();
        revocations.revoke(authority, &[])?;
        self.write_revocations(&revocations)?;
        Ok(revocations)
    }

    pub(crate) fn write_revocations(&self, revocations: &RevocationLists) -> Result<(), CliError> {
        self.write_file(&self.revoked_path, &revocations.to_pem(), PUBLIC_MODE, IfExists::Replace)
    }

    /// Loads the CA with its private key.
    pub(crate) fn load_authority(&self) -> Result<CertificateAuthority, CliError> {
        let missing_error = |path: &Path| {
            CliError::new(ErrorCode::Configuration, format!("{} is missing", path.display())).hint(
                "run this where `raft-ctl tls init` created the cluster's certificates, or \
                 restore ca.pem, ca.key and revoked.pem from where you keep them; nothing was \
                 written",
            )
        };
        let key_path = self.key_path(CA_STEM);
        let certificates =
            self.read_certificates(CA_STEM)?.ok_or_else(|| missing_error(&self.ca_path))?;
        let key = self.read_key(CA_STEM)?.ok_or_else(|| missing_error(&key_path))?;
        match certificates.into_iter().find(|certificate| certificate.matches_key(&key)) {
            Some(certificate) => CertificateAuthority::from_parts(certificate, key),
            None => Err(CliError::new(
                ErrorCode::Configuration,
                format!("{} doesn't belong to ca.pem", key_path.display()),
            )
            .hint("they are from different CAs: restore the matching files")),
        }
    }

    /// Loads the CA for signing new certificates. Fails if it has expired.
    pub(crate) fn load_unexpired_authority(&self) -> Result<CertificateAuthority, CliError> {
        let authority = self.load_authority()?;
        if authority.certificate.not_after > SystemTime::now() {
            Ok(authority)
        } else {
            Err(CliError::usage("the CA has expired")
                .hint(format!("run `{} tls renew ca` first; nothing was written", self.raft_ctl)))
        }
    }

    /// Writes a file atomically and durably.
    pub(crate) fn write_file(
        &self,
        path: &Path,
        text: &str,
        mode: u32,
        if_exists: IfExists,
    ) -> Result<(), CliError> {
        if self.dry_run {
            return Ok(());
        }
        write_atomically(path, text, mode, if_exists).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => file_exists_error(path),
            _ => CliError::file_io(path, "written", &error),
        })
    }
}

/// Builds the error for a file that must not be overwritten.
pub(crate) fn file_exists_error(path: &Path) -> CliError {
    CliError::new(ErrorCode::FileExists, format!("{} exists already", path.display())).hint(
        "it is unchanged: `raft-ctl tls renew` replaces certificates; remove a key that has none",
    )
}

fn parse_file<T>(
    path: &Path,
    parse: fn(&[u8]) -> Result<T, String>,
) -> Result<Option<T>, CliError> {
    match fs::read(path) {
        Ok(text) => parse(&text).map(Some).map_err(|reason| {
            CliError::new(ErrorCode::Corrupt, format!("{} can't be used: {reason}", path.display()))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(CliError::file_io(path, "read", &error)),
    }
}

fn write_atomically(path: &Path, text: &str, mut mode: u32, if_exists: IfExists) -> io::Result<()> {
    // The parent of a bare file name is empty.
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    // The temporary file is initially readable only by its owner.
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    // Preserve ownership and group access, so that a service that could read the old file can read
    // the new one.
    if if_exists == IfExists::Replace
        && let Ok(old_metadata) = fs::metadata(path)
    {
        fchown(file.as_file(), Some(old_metadata.uid()), Some(old_metadata.gid()))?;
        mode |= old_metadata.mode() & GROUP_READ_BIT;
    }
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    sync_all(file.as_file())?;
    match if_exists {
        IfExists::Replace => file.persist(path)?,
        IfExists::Fail => file.persist_noclobber(path)?,
    };
    // This makes the new name durable.
    RealDisk.sync_directory(directory)
}
