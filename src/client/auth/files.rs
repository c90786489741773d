//! Loads a client's credentials from the files named by command-line options or raft.ini.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_ops::config::{CertificateNames, TlsConfig, TlsMode, strip_bom};
use raft_ops::secrets::check_file_mode;

use super::{ClientAuth, ClientAuthError, validate_token};
use crate::tls::{LoadError, Reloadable, TlsFiles};

/// The read limit for a token file. It exceeds the maximum token length.
const MAX_TOKEN_FILE_BYTES: u64 = 64 << 10;

/// The paths of a client's credential files. Each is optional, and the defaults come from `[Tls]`
/// in raft.ini.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientAuthFiles {
    /// The CA certificates. Setting this or `certificate` enables TLS.
    pub ca: Option<PathBuf>,
    /// The client's certificate.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key. Defaults to the certificate path with the extension `.key`.
    pub key: Option<PathBuf>,
    /// A text file with the client's token. Like a private key, it must be readable only by its
    /// owner, or also by its group if root owns it.
    pub token: Option<PathBuf>,
}

impl ClientAuthFiles {
    /// Loads the files. `tls_config` is the `[Tls]` section of raft.ini, if the application has
    /// read one. That section alone enables TLS as soon as the nodes use it among themselves, that
    /// is, from `Mode = prefer` on.
    ///
    /// If any file changes later, including the token file, clients reconnect with the new
    /// contents.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    pub fn load(&self, tls_config: Option<&TlsConfig>) -> Result<ClientAuth, ClientAuthError> {
        let names = tls_config.map(|tls| tls.names.clone()).unwrap_or_default();
        self.load_with(tls_config, names)
    }

    /// Like [`ClientAuthFiles::load`], but uses `names` instead of the certificate names in
    /// `tls_config`.
    ///
    /// # Errors
    ///
    /// As for [`ClientAuthFiles::load`].
    pub fn load_with(
        &self,
        tls_config: Option<&TlsConfig>,
        names: CertificateNames,
    ) -> Result<ClientAuth, ClientAuthError> {
        let mut auth = ClientAuth::new();
        if let Some(files) = self.resolve_tls_files(tls_config)? {
            auth = auth.tls_files_with(files, names)?;
        }
        if let Some(path) = self.token.clone() {
            auth = auth
                .with_token_file(Reloadable::load(vec![path.clone()], move || read_token(&path))?);
        }
        Ok(auth)
    }

    /// Resolves the paths of the TLS files. Returns `None` if TLS isn't used.
    fn resolve_tls_files(
        &self,
        tls_config: Option<&TlsConfig>,
    ) -> Result<Option<TlsFiles>, ClientAuthError> {
        let is_enabled_by_config = tls_config.is_some_and(|tls_config| match tls_config.mode {
            TlsMode::Off | TlsMode::Allow => false,
            // The nodes still accept clients without TLS, such as those without any files.
            TlsMode::Prefer => tls_config.ca_file().exists(),
            TlsMode::Require => true,
        });
        if self.ca.is_none() && self.certificate.is_none() && !is_enabled_by_config {
            return Ok(None);
        }
        let (ca, default_cert) = match (&self.ca, tls_config) {
            (Some(ca), _) => (ca.clone(), ca.with_file_name("client.pem")),
            (None, Some(tls_config)) => (tls_config.ca_file(), tls_config.client_files().0),
            (None, None) => {
                let text = "a certificate alone isn't enough: name the certificates of the CA too";
                return Err(ClientAuthError::new(text));
            }
        };
        // A token identifies the client, so skip the default certificate, which might name a
        // different user.
        let default_cert = Some(default_cert).filter(|path| self.token.is_none() && path.exists());
        let identity = self.certificate.clone().or(default_cert).map(|certificate| {
            let key = self.key.clone().unwrap_or_else(|| certificate.with_extension("key"));
            (certificate, key)
        });
        let revoked = tls_config.map(TlsConfig::revoked_file);
        Ok(Some(TlsFiles { ca, own: identity, revoked, revoked_may_be_missing: true }))
    }
}

/// Reads a token, without the trailing newline.
fn read_token(path: &Path) -> Result<Arc<[u8]>, LoadError> {
    let read_error = |error| LoadError::new(path, format!("the token can't be read: {error}"));
    let file = File::open(path).map_err(read_error)?;
    check_file_mode(path, &file.metadata().map_err(read_error)?, "token")
        .map_err(|problem| LoadError::new(path, problem))?;
    let mut text = Vec::new();
    file.take(MAX_TOKEN_FILE_BYTES).read_to_end(&mut text).map_err(read_error)?;
    validate_token(strip_bom(&text).trim_ascii())
        .map_err(|error| LoadError::new(path, error.to_string()))
}
