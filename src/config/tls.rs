//! `[Tls]`: encrypted connections, and the table of their keys.

use std::path::PathBuf;

use super::keys::Fallback::{Absent, Text as Given};
use super::keys::{Key, Kind};
use super::names::Names;
use super::table::with_defaults;
use crate::model::NodeId;

/// `[Tls]`: whether connections are encrypted, and the files that this takes. The default has the
/// default of each key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Tls {
    /// Which connections use TLS.
    pub mode: TlsMode,
    /// The directory of the files that have no key of their own.
    pub directory: PathBuf,
    /// The certificates of the CAs, if they aren't in `directory`; see [`Tls::ca_file`].
    pub ca: Option<PathBuf>,
    /// The certificate of the node that is started, if it isn't in `directory`.
    pub certificate: Option<PathBuf>,
    /// The private key of the node that is started, if it isn't in `directory`.
    pub key: Option<PathBuf>,
    /// The list of revoked certificates, if it isn't in `directory`; see [`Tls::revoked_file`].
    pub revoked: Option<PathBuf>,
    /// Which name in a certificate is which node or user.
    pub names: Names,
}

/// Which connections use TLS.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TlsMode {
    /// None.
    Off,
    /// Those that others make with TLS.
    Allow,
    /// Also those that the node makes, if the other side speaks TLS.
    Prefer,
    /// All. Others are refused.
    Require,
}

impl TlsMode {
    const ALL: [TlsMode; 4] = [TlsMode::Off, TlsMode::Allow, TlsMode::Prefer, TlsMode::Require];

    /// The word in raft.ini.
    #[must_use]
    pub const fn name(self) -> &'static str {
        MODES[self as usize]
    }
}

const MODES: &[&str] = &["off", "allow", "prefer", "require"];

pub(super) const TLS: &[Key<Tls>] = &[
    Key {
        name: "Mode",
        default: Given("off"),
        kind: Kind::Choice {
            words: MODES,
            store: |tls, word| tls.mode = TlsMode::ALL[word],
            show: |tls| tls.mode as usize,
        },
        doc: "`off`: no connection uses TLS. `allow`: the node accepts connections with and \
              without TLS, and connects to other nodes without it. `prefer`: it accepts both, and \
              connects with TLS to nodes that support it. `require`: only TLS. A reload can change \
              the mode, so a running cluster can [switch to \
              TLS](security.md#change-a-running-cluster) node by node.",
    },
    Key {
        name: "Directory",
        default: Given("./tls"),
        kind: Kind::Directory(|tls| &mut tls.directory),
        doc: "Where the files are: `ca.pem`, `node-N.pem` and `node-N.key` for node N, \
              `client.pem` and `client.key` for clients, and `revoked.pem`. A relative path is \
              relative to the working directory.",
    },
    Key {
        name: "Ca",
        default: Absent("`ca.pem` in Directory"),
        kind: Kind::File(|tls| &mut tls.ca),
        doc: "The certificates of one or several CAs. A certificate is valid if one of them has \
              issued it.",
    },
    Key {
        name: "Certificate",
        default: Absent("`node-N.pem` in Directory"),
        kind: Kind::File(|tls| &mut tls.certificate),
        doc: "The certificate of the node that is started, followed by those of intermediate CAs, \
              if there are any.",
    },
    Key {
        name: "Key",
        default: Absent("`node-N.key` in Directory"),
        kind: Kind::File(|tls| &mut tls.key),
        doc: "The private key of that certificate. Only its owner may read the file.",
    },
    Key {
        name: "Revoked",
        default: Absent("`revoked.pem` in Directory, if it exists"),
        kind: Kind::File(|tls| &mut tls.revoked),
        doc: "Lists of revoked certificates (CRLs), signed by their CAs.",
    },
    Key {
        name: "NodeNames",
        default: Absent("the names that `raft-ctl tls` writes"),
        kind: Kind::Text {
            allowed: "names, with commas between them",
            store: |tls, text| tls.names.set_nodes(text),
            show: |tls| tls.names.show_nodes(),
        },
        doc: "Which name in a certificate of [your company's CA](security.md#your-companys-ca) is \
              which node, such as `DNS:{host}`, `DNS:raft-{node}.example.com` or `1=CN:db-a, \
              2=CN:db-b`. With this key, only these names and those of `UserNames` count.",
    },
    Key {
        name: "UserNames",
        default: Absent("with NodeNames, no certificate is a user's"),
        kind: Kind::Text {
            allowed: "names, with commas between them",
            store: |tls, text| tls.names.set_users(text),
            show: |tls| tls.names.show_users(),
        },
        doc: "Which name is which user, such as `admin=email:ann@example.com, \
              URI:spiffe://example.com/billing/{user}`. This needs `NodeNames`.",
    },
];

impl Tls {
    /// The file with the certificates of the CAs.
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.ca.clone().unwrap_or_else(|| self.directory.join("ca.pem"))
    }

    /// The certificate and the private key of node `id`, which is started on this host.
    #[must_use]
    pub fn node_files(&self, id: NodeId) -> (PathBuf, PathBuf) {
        let own = |path: &Option<PathBuf>, ending: &str| {
            path.clone().unwrap_or_else(|| self.directory.join(format!("node-{id}.{ending}")))
        };
        (own(&self.certificate, "pem"), own(&self.key, "key"))
    }

    /// The certificate and the private key with which clients of this host identify themselves.
    #[must_use]
    pub fn client_files(&self) -> (PathBuf, PathBuf) {
        (self.directory.join("client.pem"), self.directory.join("client.key"))
    }

    /// The file with the lists of revoked certificates. Unless `revoked` names it, it needn't exist.
    #[must_use]
    pub fn revoked_file(&self) -> PathBuf {
        self.revoked.clone().unwrap_or_else(|| self.directory.join("revoked.pem"))
    }
}

impl Default for Tls {
    fn default() -> Tls {
        let blank = Tls {
            mode: TlsMode::Off,
            directory: PathBuf::new(),
            ca: None,
            certificate: None,
            key: None,
            revoked: None,
            names: Names::default(),
        };
        with_defaults(blank, TLS)
    }
}
