//! The `[Tls]` section: the TLS settings and their key definitions.

use std::path::PathBuf;

use raft_model::NodeId;

use super::certificate_names::CertificateNames;
use super::keys::{KeyDefault, KeySpec, ValueKind};
use super::schema::with_defaults;

/// `[Tls]`: whether connections are encrypted, and the certificate and key files. `Default` gives
/// each key its default value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TlsConfig {
    /// Which connections use TLS.
    pub mode: TlsMode,
    /// The directory of the files whose paths aren't set explicitly.
    pub directory: PathBuf,
    /// The CA certificates, if they aren't in `directory`; see [`TlsConfig::ca_file`].
    pub ca: Option<PathBuf>,
    /// The local node's certificate, if it isn't in `directory`.
    pub certificate: Option<PathBuf>,
    /// The local node's private key, if it isn't in `directory`.
    pub key: Option<PathBuf>,
    /// The certificate revocation lists (CRLs), if they aren't in `directory`; see
    /// [`TlsConfig::revoked_file`].
    pub revoked: Option<PathBuf>,
    /// Maps names in certificates to nodes and users.
    pub names: CertificateNames,
    /// Whether `PlaintextHosts` is `any`, if it is set.
    #[doc(hidden)]
    pub serves_any_host: Option<bool>,
    /// Whether the operator has written `Mode` out, even if as its default.
    pub(super) is_mode_set: bool,
}

/// Which connections use TLS.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TlsMode {
    /// TLS is disabled.
    Off,
    /// Inbound connections may use TLS.
    Allow,
    /// Outbound connections also use TLS, if the peer supports it.
    Prefer,
    /// All connections use TLS. Plaintext connections are rejected.
    Require,
}

impl TlsMode {
    const ALL: [TlsMode; 4] = [TlsMode::Off, TlsMode::Allow, TlsMode::Prefer, TlsMode::Require];

    /// The mode's name in raft.ini.
    #[must_use]
    pub const fn name(self) -> &'static str {
        MODE_NAMES[self as usize]
    }
}

const MODE_NAMES: &[&str] = &["off", "allow", "prefer", "require"];

const PLAINTEXT_HOSTS: [&str; 2] = ["cluster", "any"];

pub(super) const TLS_KEYS: &[KeySpec<TlsConfig>] = &[
    KeySpec {
        name: "Mode",
        default: KeyDefault::Absent("no TLS, and only the cluster's own hosts are served"),
        kind: ValueKind::Choice {
            choices: MODE_NAMES,
            store: |tls, index| tls.mode = TlsMode::ALL[index],
            selected_index: |tls| tls.mode as usize,
        },
        doc: "With `off`, anyone who can reach a node can read and change all data. \
              `allow` and `prefer` accept connections with and without TLS, so that a running \
              cluster can [switch](../how-to/security.md#change-a-running-cluster). With `prefer`, the node \
              also connects with TLS where it can. If any other key of this section is set, this \
              one must be too.",
    },
    KeySpec {
        name: "PlaintextHosts",
        default: KeyDefault::Absent("`any` with `Mode = off`, otherwise `cluster`"),
        kind: ValueKind::Text {
            allowed: "cluster or any",
            store: |tls, text| {
                let index = PLAINTEXT_HOSTS.iter().position(|name| name.eq_ignore_ascii_case(text));
                tls.serves_any_host = Some(index.ok_or("must be cluster or any")? == 1);
                Ok(())
            },
            format: |tls| tls.serves_any_host.map(|any| PLAINTEXT_HOSTS[usize::from(any)].into()),
        },
        doc: "Whom a node serves without a certificate or a token over TLS: only the cluster's \
              [own hosts](../concepts.md#glossary), or anyone. With `any`, clients on other hosts \
              keep working while a cluster switches between `off` and `require`. \
              `Mode = require` ignores this key.",
    },
    KeySpec {
        name: "Directory",
        default: KeyDefault::Text("./tls"),
        kind: ValueKind::Directory(|tls| &mut tls.directory),
        doc: "The default directory of the files in this section, and of `client.pem` and \
              `client.key` for clients.",
    },
    KeySpec {
        name: "Ca",
        default: KeyDefault::Absent("`ca.pem`"),
        kind: ValueKind::File(|tls| &mut tls.ca),
        doc: "The certificates of the trusted CAs.",
    },
    KeySpec {
        name: "Certificate",
        default: KeyDefault::Absent("`node-N.pem`"),
        kind: ValueKind::File(|tls| &mut tls.certificate),
        doc: "The node's certificate, followed by any intermediate CAs.",
    },
    KeySpec {
        name: "Key",
        default: KeyDefault::Absent("`node-N.key`"),
        kind: ValueKind::File(|tls| &mut tls.key),
        doc: "The certificate's private key. The file must be readable only by its owner. If root \
              owns it, mode 640 is allowed too.",
    },
    KeySpec {
        name: "Revoked",
        default: KeyDefault::Absent("`revoked.pem`, if it exists"),
        kind: ValueKind::File(|tls| &mut tls.revoked),
        doc: "The CAs' revocation lists (CRLs).",
    },
    KeySpec {
        name: "NodeNames",
        default: KeyDefault::Absent("the names that `raft-ctl tls` writes"),
        kind: ValueKind::Text {
            allowed: "comma-separated names",
            store: |tls, text| tls.names.set_node_rules(text),
            format: |tls| tls.names.format_node_rules(),
        },
        doc: "Maps names in certificates of [your company's CA](../how-to/company-ca.md) to \
              nodes, such as `DNS:raft-{node}.example.com`. Then only these names and `UserNames` \
              are accepted.",
    },
    KeySpec {
        name: "UserNames",
        default: KeyDefault::Absent("none"),
        kind: ValueKind::Text {
            allowed: "comma-separated names",
            store: |tls, text| tls.names.set_user_rules(text),
            format: |tls| tls.names.format_user_rules(),
        },
        doc: "Maps names in client certificates to users, such as `admin=email:ann@example.com`. \
              Requires `NodeNames`.",
    },
];

impl TlsConfig {
    /// Whether a node serves every host without TLS, and not just the cluster's own.
    #[doc(hidden)]
    #[must_use]
    pub fn serves_strangers(&self) -> bool {
        let is_off = self.is_mode_set && self.mode == TlsMode::Off;
        self.mode != TlsMode::Require && self.serves_any_host.unwrap_or(is_off)
    }

    /// The path of the CA certificates.
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.ca.clone().unwrap_or_else(|| self.directory.join("ca.pem"))
    }

    /// The certificate and private key paths of the local node `id`.
    #[must_use]
    pub fn node_files(&self, id: NodeId) -> (PathBuf, PathBuf) {
        let path_or_default = |path: &Option<PathBuf>, extension: &str| {
            path.clone().unwrap_or_else(|| self.directory.join(format!("node-{id}.{extension}")))
        };
        (path_or_default(&self.certificate, "pem"), path_or_default(&self.key, "key"))
    }

    /// The certificate and private key paths with which clients on this host authenticate.
    #[must_use]
    pub fn client_files(&self) -> (PathBuf, PathBuf) {
        (self.directory.join("client.pem"), self.directory.join("client.key"))
    }

    /// The path of the certificate revocation lists. The file is optional unless `revoked` is set.
    #[must_use]
    pub fn revoked_file(&self) -> PathBuf {
        self.revoked.clone().unwrap_or_else(|| self.directory.join("revoked.pem"))
    }
}

impl Default for TlsConfig {
    fn default() -> TlsConfig {
        // These are placeholders. The actual defaults come from `TLS_KEYS`.
        let blank = TlsConfig {
            mode: TlsMode::Off,
            directory: PathBuf::new(),
            ca: None,
            certificate: None,
            key: None,
            revoked: None,
            names: CertificateNames::default(),
            serves_any_host: None,
            is_mode_set: false,
        };
        with_defaults(blank, TLS_KEYS)
    }
}
