//! Locates and reads the TLS files: certificates, private keys and revocation lists (CRLs).

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raft_model::NodeId;
use raft_ops::{config, secrets};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::VerifierBuilderError;
use rustls::{CertificateError, Error};
use webpki::{BorrowedCertRevocationList, CertRevocationList};

use super::messages;

/// The maximum size of a TLS file.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The files from which [`Credentials`](super::Credentials) are loaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The CA certificates.
    pub ca: PathBuf,
    /// The local certificate and its private key. Optional for clients.
    #[doc(alias = "identity")]
    pub own: Option<(PathBuf, PathBuf)>,
    /// The certificate revocation lists (CRLs).
    #[doc(alias = "crl")]
    pub revoked: Option<PathBuf>,
    /// Whether the `revoked` file is optional.
    pub revoked_may_be_missing: bool,
}

/// An error from loading a TLS file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
// The file's contents may have been given in place of its path.
#[error("{}: {problem}", secrets::redact(&file.to_string_lossy()))]
pub struct LoadError {
    file: PathBuf,
    problem: String,
    is_revoked: bool,
}

/// The change times of a set of files: `(ctime seconds, ctime nanoseconds, inode)` for each file
/// that exists. If two values differ, the files must be reloaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileTimestamps(Vec<Option<(i64, i64, u64)>>);

impl TlsFiles {
    /// The files of node `id`, which runs on this host.
    #[must_use]
    pub fn for_node(settings: &config::TlsConfig, id: NodeId) -> TlsFiles {
        TlsFiles::from_config(settings, Some(settings.node_files(id)))
    }

    /// The files of the clients on this host. If there is no client certificate, only the CA files
    /// are used.
    #[must_use]
    pub fn for_client(settings: &config::TlsConfig) -> TlsFiles {
        let identity = settings.client_files();
        TlsFiles::from_config(settings, identity.0.exists().then_some(identity))
    }

    fn from_config(settings: &config::TlsConfig, identity: Option<(PathBuf, PathBuf)>) -> TlsFiles {
        TlsFiles {
            ca: settings.ca_file(),
            own: identity,
            revoked: Some(settings.revoked_file()),
            revoked_may_be_missing: settings.revoked.is_none(),
        }
    }

    /// The error for CA certificates or revocation lists from which no verifier can be built.
    pub(super) fn verifier_error(&self, error: &VerifierBuilderError) -> LoadError {
        match (error, &self.revoked) {
            (VerifierBuilderError::InvalidCrl(reason), Some(path)) => LoadError::new(
                path,
                format!("a revocation list in it {}", messages::describe_crl_error(reason)),
            ),
            _ => LoadError::new(&self.ca, "there is no usable CA certificate in it"),
        }
    }

    /// The error for a local certificate, read from `path`, that fails verification.
    pub(super) fn certificate_error(&self, path: &Path, error: &Error) -> LoadError {
        use CertificateError as Reason;
        let ca = self.ca.display();
        let problem = match error {
            Error::InvalidCertificate(Reason::UnknownIssuer | Reason::BadSignature) => format!(
                "its certificate comes from none of the CAs in {ca}: one of the two files belongs \
                 elsewhere, or the certificate of an intermediate CA must follow it"
            ),
            Error::InvalidCertificate(reason) => {
                format!("its certificate {}", messages::describe_certificate_error(reason))
            }
            Error::InvalidCertRevocationList(reason) => {
                let problem =
                    format!("the revocation list {}", messages::describe_crl_error(reason));
                return LoadError::new(self.revoked.as_deref().unwrap_or(path), problem);
            }
            other => format!(
                "its certificate can't be verified: {}",
                messages::describe_protocol_error(other)
            ),
        };
        let is_revoked = matches!(error, Error::InvalidCertificate(Reason::Revoked));
        LoadError { is_revoked, ..LoadError::new(path, problem) }
    }

    /// Reads the change times of the files.
    #[must_use]
    pub fn timestamps(&self) -> FileTimestamps {
        FileTimestamps::from_paths(self.paths())
    }

    #[doc(hidden)]
    pub fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        let identity = self.own.iter().flat_map(|(certificate, key)| [certificate, key]);
        [&self.ca].into_iter().chain(identity).chain(&self.revoked)
    }
}

impl FileTimestamps {
    /// Reads the change times of `paths`.
    pub(super) fn from_paths<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> FileTimestamps {
        let timestamp = |path: &PathBuf| {
            let metadata = fs::metadata(path).ok()?;
            // Unlike mtime, ctime also changes with the owner and the mode.
            Some((metadata.ctime(), metadata.ctime_nsec(), metadata.ino()))
        };
        FileTimestamps(paths.into_iter().map(timestamp).collect())
    }
}

impl LoadError {
    #[doc(hidden)]
    pub fn new(file: &Path, problem: impl Into<String>) -> LoadError {
        LoadError { file: file.to_owned(), problem: problem.into(), is_revoked: false }
    }

    /// The file that can't be used.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// What is wrong with the file, and how to fix it.
    #[must_use]
    pub fn problem(&self) -> &str {
        &self.problem
    }

    /// Whether the problem is that the certificate in the file was revoked.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_revoked(&self) -> bool {
        self.is_revoked
    }
}

/// Reads the certificates in a file. Fails if there are none.
pub(super) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, LoadError> {
    let text = read_pem_file(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match certificates.map_err(|error| pem_error(path, &error))? {
        empty if empty.is_empty() => {
            Err(LoadError::new(path, "there is no certificate in it: it must be a PEM file"))
        }
        certificates => Ok(certificates),
    }
}

/// Reads a private key, which must not be readable by anyone but its owner.
pub(super) fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, LoadError> {
    let metadata = fs::metadata(path).map_err(|error| read_error(path, &error))?;
    secrets::check_file_mode(path, &metadata, "private key")
        .map_err(|problem| LoadError::new(path, problem))?;
    let text = read_pem_file(path)?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        _ if String::from_utf8_lossy(&text).contains("ENCRYPTED") => {
            LoadError::new(path, "the private key has a password: remove it with `openssl pkey`")
        }
        pem::Error::NoItemsFound => {
            let problem = "there is no private key in it: it must be a PEM file";
            LoadError::new(path, problem)
        }
        other => pem_error(path, &other),
    })
}

/// Reads the revocation lists in a file. Returns `None` if the file doesn't exist.
pub(super) fn read_revocation_lists(
    path: &Path,
) -> Result<Option<Vec<CertificateRevocationListDer<'static>>>, LoadError> {
    if fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok(None);
    }
    let text = read_pem_file(path)?;
    let crls: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&text).collect();
    match crls.map_err(|error| pem_error(path, &error))? {
        empty if empty.is_empty() => {
            Err(LoadError::new(path, "there is no revocation list in it: it must be a PEM file"))
        }
        crls => {
            let issuers = crls.iter().map(|crl| {
                let crl = BorrowedCertRevocationList::from_der(crl);
                crl.map(|crl| CertRevocationList::from(crl).issuer().to_vec())
            });
            let issuers: Result<Vec<_>, _> = issuers.collect();
            let mut issuers = issuers.map_err(|error| {
                LoadError::new(
                    path,
                    format!(
                        "a revocation list in it {}",
                        messages::describe_crl_parse_error(&error)
                    ),
                )
            })?;
            issuers.sort();
            // Only the first list of each CA would be used.
            if issuers.windows(2).any(|pair| pair[0] == pair[1]) {
                let problem = "has two revocation lists of the same CA: keep only the newest";
                return Err(LoadError::new(path, problem));
            }
            Ok(Some(crls))
        }
    }
}

fn read_pem_file(path: &Path) -> Result<Vec<u8>, LoadError> {
    let mut text = Vec::new();
    let file = File::open(path).map_err(|error| read_error(path, &error))?;
    let result = file.take(MAX_FILE_BYTES + 1).read_to_end(&mut text);
    result.map_err(|error| read_error(path, &error))?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(LoadError::new(path, "is longer than 4 MiB, the limit"));
    }
    // In concatenated files, the parser would silently skip a section that follows a byte order
    // mark, or a file without a trailing newline.
    let text = String::from_utf8_lossy(&text).replace('\u{feff}', "");
    Ok(text.replace("----------BEGIN ", "-----\n-----BEGIN ").into_bytes())
}

fn read_error(path: &Path, error: &io::Error) -> LoadError {
    LoadError::new(path, format!("can't be read: {error}"))
}

/// The error for invalid PEM. It never quotes the file, which may contain a key.
fn pem_error(path: &Path, error: &pem::Error) -> LoadError {
    let reason = match error {
        pem::Error::MissingSectionEnd { .. } => "its end is missing",
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is wrong",
        _ => "its text is damaged",
    };
    LoadError::new(path, format!("isn't a PEM file: {reason}"))
}
