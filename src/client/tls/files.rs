//! The files that TLS needs, and reading them.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raft_model::NodeId;
use raft_ops::config;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::VerifierBuilderError;
use rustls::{CertificateError, Error};
use webpki::{BorrowedCertRevocationList, CertRevocationList};

use super::reasons;

/// The longest file that is read.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The files from which [`Credentials`](super::Credentials) are loaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Files {
    /// The certificates of the CAs.
    pub ca: PathBuf,
    /// The own certificate and its private key. A client may have none.
    pub own: Option<(PathBuf, PathBuf)>,
    /// The lists of revoked certificates.
    pub revoked: Option<PathBuf>,
    /// Whether it is no mistake if the file in `revoked` doesn't exist.
    pub revoked_may_be_missing: bool,
}

/// A file of TLS can't be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}: {problem}", file.display())]
pub struct LoadError {
    file: PathBuf,
    problem: String,
    is_revoked: bool,
}

/// When the files were changed last. If two stamps differ, the files must be loaded again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stamp(Vec<Option<(i64, i64, u64)>>);

impl Files {
    /// The files of node `id`, which is started on this host.
    #[must_use]
    pub fn of_node(settings: &config::Tls, id: NodeId) -> Files {
        Files::of(settings, Some(settings.node_files(id)))
    }

    /// The files of the clients on this host. Without a certificate of their own, they have only
    /// those of the CAs.
    #[must_use]
    pub fn of_client(settings: &config::Tls) -> Files {
        let own = settings.client_files();
        Files::of(settings, own.0.exists().then_some(own))
    }

    fn of(settings: &config::Tls, own: Option<(PathBuf, PathBuf)>) -> Files {
        Files {
            ca: settings.ca_file(),
            own,
            revoked: Some(settings.revoked_file()),
            revoked_may_be_missing: settings.revoked.is_none(),
        }
    }

    /// The certificates of the CAs and the revocation lists don't make a verifier.
    pub(super) fn unverifying(&self, error: &VerifierBuilderError) -> LoadError {
        match (error, &self.revoked) {
            (VerifierBuilderError::InvalidCrl(reason), Some(path)) => LoadError::new(
                path,
                format!("a revocation list in it {}", reasons::of_list(reason)),
            ),
            _ => LoadError::new(&self.ca, "there is no usable CA certificate in it"),
        }
    }

    /// The own certificate, which is in the file `path`, isn't accepted.
    pub(super) fn wrong_certificate(&self, path: &Path, error: &Error) -> LoadError {
        use CertificateError as Reason;
        let ca = self.ca.display();
        let problem = match error {
            Error::InvalidCertificate(Reason::UnknownIssuer | Reason::BadSignature) => format!(
                "its certificate comes from none of the CAs in {ca}: one of the two files belongs \
                 elsewhere, or the certificate of an intermediate CA must follow it"
            ),
            Error::InvalidCertificate(reason) => {
                format!("its certificate {}", reasons::of_certificate(reason))
            }
            Error::InvalidCertRevocationList(reason) => {
                let problem = format!("the revocation list {}", reasons::of_list(reason));
                return LoadError::new(self.revoked.as_deref().unwrap_or(path), problem);
            }
            other => format!("its certificate can't be verified: {}", reasons::of_protocol(other)),
        };
        let is_revoked = matches!(error, Error::InvalidCertificate(Reason::Revoked));
        LoadError { is_revoked, ..LoadError::new(path, problem) }
    }

    /// When the files were changed last.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp::of(self.paths())
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        let own = self.own.iter().flat_map(|(certificate, key)| [certificate, key]);
        [&self.ca].into_iter().chain(own).chain(&self.revoked)
    }
}

impl Stamp {
    /// When these files were changed last.
    pub(super) fn of<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Stamp {
        let stamp = |path: &PathBuf| {
            let about = fs::metadata(path).ok()?;
            // Unlike the time of the content, this one also changes with the owner and the mode.
            Some((about.ctime(), about.ctime_nsec(), about.ino()))
        };
        Stamp(paths.into_iter().map(stamp).collect())
    }
}

impl LoadError {
    pub(crate) fn new(file: &Path, problem: impl Into<String>) -> LoadError {
        LoadError { file: file.to_owned(), problem: problem.into(), is_revoked: false }
    }

    /// The file that can't be used.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// What is wrong with it, and what to do.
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

/// Reads the certificates in a file. There is at least one.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, LoadError> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match found.map_err(|error| not_pem(path, &error))? {
        none if none.is_empty() => {
            Err(LoadError::new(path, "there is no certificate in it: it must be a PEM file"))
        }
        found => Ok(found),
    }
}

/// Reads a private key. Others than its owner must not be able to read it.
pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, LoadError> {
    let about = fs::metadata(path).map_err(|error| unreadable(path, &error))?;
    // Root often owns keys that the group of a service may read.
    let allowed = if about.uid() == 0 { 0o740 } else { 0o700 };
    let mode = about.mode() & 0o777;
    if mode & !allowed != 0 {
        let (shown, right) = (path.display(), allowed & 0o660);
        return Err(LoadError::new(
            path,
            format!(
                "others may read this private key (mode {mode:03o}), so it isn't used: run `chmod \
                 {right:o} {shown}`, and issue another one if anybody may have read it"
            ),
        ));
    }
    let text = read(path)?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        _ if String::from_utf8_lossy(&text).contains("ENCRYPTED") => {
            LoadError::new(path, "the private key has a password: remove it with `openssl pkey`")
        }
        pem::Error::NoItemsFound => {
            let problem = "there is no private key in it: it must be a PEM file";
            LoadError::new(path, problem)
        }
        other => not_pem(path, &other),
    })
}

/// Reads lists of revoked certificates. `None` if there is no such file.
pub(super) fn revocation_lists(
    path: &Path,
) -> Result<Option<Vec<CertificateRevocationListDer<'static>>>, LoadError> {
    if fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok(None);
    }
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&text).collect();
    match found.map_err(|error| not_pem(path, &error))? {
        none if none.is_empty() => {
            Err(LoadError::new(path, "there is no revocation list in it: it must be a PEM file"))
        }
        found => {
            let issuers = found.iter().map(|list| {
                let list = BorrowedCertRevocationList::from_der(list);
                list.map(|list| CertRevocationList::from(list).issuer().to_vec())
            });
            let issuers: Result<Vec<_>, _> = issuers.collect();
            let mut issuers = issuers.map_err(|error| {
                LoadError::new(
                    path,
                    format!("a revocation list in it {}", reasons::of_unread_list(&error)),
                )
            })?;
            issuers.sort();
            // Only the first one would count.
            if issuers.windows(2).any(|pair| pair[0] == pair[1]) {
                let problem = "has two revocation lists of the same CA: keep only the newest";
                return Err(LoadError::new(path, problem));
            }
            Ok(Some(found))
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, LoadError> {
    let mut text = Vec::new();
    let file = File::open(path).map_err(|error| unreadable(path, &error))?;
    let read = file.take(MAX_FILE_BYTES + 1).read_to_end(&mut text);
    read.map_err(|error| unreadable(path, &error))?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(LoadError::new(path, "is longer than 4 MiB, the limit"));
    }
    // Of joined files, the parser would skip a part without an error: one after a byte order mark, or
    // after a file without a line break at its end.
    let text = String::from_utf8_lossy(&text).replace('\u{feff}', "");
    Ok(text.replace("----------BEGIN ", "-----\n-----BEGIN ").into_bytes())
}

fn unreadable(path: &Path, error: &io::Error) -> LoadError {
    LoadError::new(path, format!("can't be read: {error}"))
}

/// The message never quotes the file, which may be a key.
fn not_pem(path: &Path, error: &pem::Error) -> LoadError {
    let what = match error {
        pem::Error::MissingSectionEnd { .. } => "its end is missing",
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is wrong",
        _ => "its text is damaged",
    };
    LoadError::new(path, format!("isn't a PEM file: {what}"))
}
