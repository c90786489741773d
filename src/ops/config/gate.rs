//! The `[Gate]` section: the settings of the gate (`raft-gate`, the Redis/etcd proxy), and their
//! key definitions.

use std::env;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::certificate_names::CertificateNames;
use super::ini::normalize_key;
use super::keys::{KeyDefault, KeySpec, SWITCH_VALUES, ValueKind};
use super::load::LoadedConfig;
use super::schema::{HOUR, millis, with_defaults};
use super::settings::Address;
use super::tls::TlsMode;
use super::values::{format_bool, parse_bool, parse_listen_address};

/// `[Gate]`: settings of `raft-gate`, the proxy that serves Redis and etcd clients from a cluster.
/// `Default` gives each key its default value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct GateConfig {
    /// The listen address for Redis clients, if enabled.
    pub redis: Option<SocketAddr>,
    /// An additional Unix socket for Redis clients.
    pub redis_socket: Option<PathBuf>,
    /// The listen address for Redis Sentinel clients, if they have a dedicated port.
    pub sentinel: Option<SocketAddr>,
    /// The address that other gates advertise for this gate's Sentinel port, if it can't be
    /// derived.
    pub sentinel_announce: Option<Address>,
    /// The password file for the Sentinel port.
    pub sentinel_password_file: Option<PathBuf>,
    /// Whether the Redis port also accepts `SENTINEL` commands.
    pub sentinel_on_redis_port: bool,
    /// The master names that are reported to Sentinel clients.
    pub sentinel_names: Vec<String>,
    /// The Redis address that is advertised to Sentinel clients. Defaults to the address at which
    /// they reached the gate.
    pub sentinel_address: Option<Address>,
    /// The listen address for etcd clients, if enabled.
    pub etcd: Option<SocketAddr>,
    /// The URLs of all gates, as advertised to etcd clients. Empty if unknown.
    pub etcd_urls: Vec<String>,
    /// The gate's server certificate. If it is set, clients must use TLS.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key. Defaults to the certificate path with the extension `.key`;
    /// see [`GateConfig::certificate_files`].
    pub key: Option<PathBuf>,
    /// The CAs whose client certificates authenticate etcd clients.
    pub client_ca: Option<PathBuf>,
    /// Maps names in client certificates to users. Without rules, the Common Name is the user.
    pub client_names: CertificateNames,
    /// The command timeout.
    pub timeout: Duration,
    /// The maximum number of connected clients.
    pub max_clients: u64,
    /// The maximum number of comparisons, and of operations per branch, in an etcd transaction.
    pub max_txn_ops: u64,
    /// Whether clients may use the commands that delete all keys.
    pub allow_flush: bool,
    /// Whether all clients must log in as a cluster user. Some must even if `RequireLogin` is unset.
    pub require_login: bool,
    /// Whether `RequireLogin` is written out.
    is_login_set: bool,
}

pub(super) const GATE_KEYS: &[KeySpec<GateConfig>] = &[
    KeySpec {
        name: "Redis",
        default: KeyDefault::Text("127.0.0.1:6379"),
        kind: ValueKind::Text {
            allowed: "IP:PORT or off",
            store: |gate, text| parse_listen_or_off(text).map(|address| gate.redis = address),
            format: |gate| Some(format_listen_or_off(gate.redis)),
        },
        doc: "Where the gate listens for Redis clients. Port 0 picks a free port, which is logged.",
    },
    KeySpec {
        name: "RedisSocket",
        default: KeyDefault::Absent("none"),
        kind: ValueKind::File(|gate| &mut gate.redis_socket),
        doc: "An additional Unix socket for Redis clients, without TLS. The gate's Unix user and \
              group can connect to it.",
    },
    KeySpec {
        name: "Sentinel",
        default: KeyDefault::Absent("off"),
        kind: ValueKind::Text {
            allowed: "IP:PORT or off",
            store: |gate, text| parse_listen_or_off(text).map(|address| gate.sentinel = address),
            format: |gate| gate.sentinel.as_ref().map(SocketAddr::to_string),
        },
        doc: "Where the gate listens as a [Sentinel](../how-to/gates.md#sentinel), usually at port 26379.",
    },
    KeySpec {
        name: "SentinelNames",
        default: KeyDefault::Text("mymaster"),
        kind: ValueKind::Text {
            allowed: "comma-separated names",
            store: |gate, text| parse_master_names(text).map(|names| gate.sentinel_names = names),
            format: |gate| Some(gate.sentinel_names.join(",")),
        },
        doc: "The master names that the gate reports in `SENTINEL MASTERS` and in Sentinel events. \
              Include the name that your clients use, since redis-py and Celery look it up there. \
              Gates whose lists begin with the same name agree on one master.",
    },
    KeySpec {
        name: "SentinelAddress",
        default: KeyDefault::Absent("the gate's own address"),
        kind: ValueKind::Text {
            allowed: "HOST:PORT",
            store: |gate, text| {
                parse_address(text).map(|address| gate.sentinel_address = Some(address))
            },
            format: |gate| gate.sentinel_address.as_ref().map(Address::to_string),
        },
        doc: "The address at which Sentinel clients reach this gate's `Redis` port. Set it if the \
              gate is behind NAT or a published container port, or if clients must use a host name \
              from the `Certificate`.",
    },
    KeySpec {
        name: "SentinelAnnounce",
        default: KeyDefault::Absent("the host of SentinelAddress, and the port of Sentinel"),
        kind: ValueKind::Text {
            allowed: "HOST:PORT",
            store: |gate, text| {
                parse_address(text).map(|address| gate.sentinel_announce = Some(address))
            },
            format: |gate| gate.sentinel_announce.as_ref().map(Address::to_string),
        },
        doc: "Where Sentinel clients reach this gate's `Sentinel` port. The other gates list \
             this address.",
    },
    KeySpec {
        name: "SentinelPasswordFile",
        default: KeyDefault::Absent("no login"),
        kind: ValueKind::File(|gate| &mut gate.sentinel_password_file),
        doc: "A file with the password of the `Sentinel` port. Any user's token works too.",
    },
    KeySpec {
        name: "SentinelOnRedisPort",
        default: KeyDefault::Text("True"),
        kind: ValueKind::Bool(|gate| &mut gate.sentinel_on_redis_port),
        doc: "Accept `SENTINEL` [on the `Redis` port](../how-to/gates.md#sentinel-on-the-redis-port) too.",
    },
    KeySpec {
        name: "Etcd",
        default: KeyDefault::Text("127.0.0.1:2379"),
        kind: ValueKind::Text {
            allowed: "IP:PORT or off",
            store: |gate, text| parse_listen_or_off(text).map(|address| gate.etcd = address),
            format: |gate| Some(format_listen_or_off(gate.etcd)),
        },
        doc: "Where the gate listens for [etcd](etcd.md) clients. If this key is unset and the \
              default port is in use, the gate serves only Redis.",
    },
    KeySpec {
        name: "EtcdUrls",
        default: KeyDefault::Absent("the URL that the client reached"),
        kind: ValueKind::Text {
            allowed: "comma-separated URLs",
            store: |gate, text| parse_urls(text).map(|urls| gate.etcd_urls = urls),
            format: |gate| Some(gate.etcd_urls.join(",")).filter(|urls| !urls.is_empty()),
        },
        doc: "The URLs of all gates, between which etcd clients fail over. With a `Certificate`, \
              use `https`.",
    },
    KeySpec {
        name: "Certificate",
        default: KeyDefault::Absent("no TLS"),
        kind: ValueKind::File(|gate| &mut gate.certificate),
        doc: "The gate's certificate, followed by any intermediate CAs. Clients [must then use \
              TLS](../how-to/gates.md#tls).",
    },
    KeySpec {
        name: "Key",
        default: KeyDefault::Absent("Certificate with the extension `.key`"),
        kind: ValueKind::File(|gate| &mut gate.key),
        doc: "The certificate's private key. The file must be readable only by its owner. If root \
              owns it, mode 640 is allowed too.",
    },
    KeySpec {
        name: "ClientCa",
        default: KeyDefault::Absent("none"),
        kind: ValueKind::File(|gate| &mut gate.client_ca),
        doc: "The CAs whose certificates [identify etcd \
              clients](../how-to/permissions.md#certificates-of-etcd-clients) that send no token. Needs a \
              `Certificate`.",
    },
    KeySpec {
        name: "ClientNames",
        default: KeyDefault::Absent("the Common Name is the user"),
        kind: ValueKind::Text {
            allowed: "comma-separated names",
            store: |gate, text| gate.client_names.set_user_rules(text),
            format: |gate| gate.client_names.format_user_rules(),
        },
        doc: "Maps names in the certificates of etcd clients to users, like \
              [`UserNames`](../how-to/company-ca.md#names). Certificates without a listed name are \
              rejected. Set it if `ClientCa` also signs certificates for other purposes.",
    },
    KeySpec {
        name: "Timeout",
        default: KeyDefault::Text("2800ms"),
        kind: ValueKind::Duration(|gate| &mut gate.timeout, millis(100)..=HOUR),
        doc: "How long a command may take. Keep it below the clients' own timeout (3 or 5 seconds \
              in go-redis), because many clients resend a command when they time out.",
    },
    KeySpec {
        name: "MaxClients",
        default: KeyDefault::Text("10000"),
        kind: ValueKind::Count(|gate| &mut gate.max_clients, 1..=1_000_000),
        doc: "The maximum number of connected clients. Each takes a file descriptor.",
    },
    KeySpec {
        name: "MaxTxnOps",
        default: KeyDefault::Text("128"),
        kind: ValueKind::Count(|gate| &mut gate.max_txn_ops, 128..=16_384),
        doc: "The maximum number of comparisons, and of operations per branch, in an etcd \
              transaction. Other writes wait while one runs.",
    },
    KeySpec {
        name: "AllowFlush",
        default: KeyDefault::Text("False"),
        kind: ValueKind::Bool(|gate| &mut gate.allow_flush),
        doc: "Allow `FLUSHDB` and `FLUSHALL`, which delete all keys.",
    },
    KeySpec {
        name: "RequireLogin",
        default: KeyDefault::Absent("from other hosts, and from all if the gate is an admin"),
        kind: ValueKind::Text {
            allowed: "switch",
            store: |gate, text| {
                gate.require_login =
                    parse_bool(text).ok_or_else(|| format!("must be {SWITCH_VALUES}"))?;
                gate.is_login_set = true;
                Ok(())
            },
            format: |gate| gate.login_setting().map(format_bool),
        },
        doc: "With `True`, all clients must [log in](../how-to/gates.md#log-in). With `False`, \
              anyone who can reach the gate has the permissions of the gate's own user.",
    },
];

impl GateConfig {
    /// Sets a key to a value in raft.ini syntax, for programs that accept the same settings as
    /// command line options.
    ///
    /// # Errors
    ///
    /// If the value is invalid, returns a description of the allowed values and changes nothing.
    ///
    /// # Panics
    ///
    /// If there is no such key.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let spec =
            GATE_KEYS.iter().find(|candidate| normalize_key(candidate.name) == normalize_key(key));
        spec.expect("the key exists in [Gate]").store(self, value.trim())
    }

    /// The value of `RequireLogin`, or `None` if it is unset.
    #[doc(hidden)]
    #[must_use]
    pub fn login_setting(&self) -> Option<bool> {
        (self.is_login_set || self.require_login).then_some(self.require_login)
    }

    /// The lines in which `--check-config` says who must log in because `RequireLogin` is unset.
    /// `may_be_user` is whether the gate has a token or certificate.
    #[doc(hidden)]
    #[must_use]
    pub fn login_notes(&self, may_be_user: bool) -> Vec<String> {
        if self.login_setting().is_some() {
            return Vec::new();
        }
        let addresses = [self.redis, self.etcd].into_iter().flatten();
        let exposed = addresses.filter(|address| !address.ip().to_canonical().is_loopback());
        let exposed = Vec::from_iter(exposed.map(|address| address.to_string())).join(" and ");
        let other_hosts = format!(
            "at {exposed} requires a login from clients on other hosts; to serve them without one"
        );
        let admin = "requires a login from all clients if permissions are on and its own user is \
                     an admin; give it a user who isn't, or to serve them as that admin";
        let rules = [(!exposed.is_empty()).then_some(&*other_hosts), may_be_user.then_some(admin)];
        let to_note = |rule| {
            format!(
                "note: RequireLogin is unset, so a gate {rule}, as release 0.13 does, write \
                 RequireLogin = False in [Gate]\n"
            )
        };
        rules.into_iter().flatten().map(to_note).collect()
    }

    /// Returns the paths of the server certificate and its private key, if a certificate is set.
    #[must_use]
    pub fn certificate_files(&self) -> Option<(PathBuf, PathBuf)> {
        let certificate = self.certificate.clone()?;
        let key = self.key.clone().unwrap_or_else(|| certificate.with_extension("key"));
        Some((certificate, key))
    }
}

impl LoadedConfig {
    /// The [`GateConfig::login_notes`] of a gate that has no command-line options.
    #[doc(hidden)]
    #[must_use]
    pub fn gate_login_notes(&self) -> Vec<String> {
        let has_certificate = matches!(self.tls().mode, TlsMode::Prefer | TlsMode::Require);
        let has_file = |name: &&str| env::var_os(name).is_some_and(|path| !path.is_empty());
        self.gate()
            .login_notes(has_certificate || ["RAFT_TOKEN_FILE", "RAFT_CERT"].iter().any(has_file))
    }
}

impl Default for GateConfig {
    fn default() -> GateConfig {
        // These are placeholders. The actual defaults come from `GATE_KEYS`.
        let blank = GateConfig {
            redis: None,
            redis_socket: None,
            sentinel: None,
            sentinel_announce: None,
            sentinel_password_file: None,
            sentinel_on_redis_port: false,
            sentinel_names: Vec::new(),
            sentinel_address: None,
            etcd: None,
            etcd_urls: Vec::new(),
            certificate: None,
            key: None,
            client_ca: None,
            client_names: CertificateNames::default(),
            timeout: Duration::ZERO,
            max_clients: 0,
            max_txn_ops: 0,
            allow_flush: false,
            require_login: false,
            is_login_set: false,
        };
        with_defaults(blank, GATE_KEYS)
    }
}

/// Parses a listen address, or `off` as `None`. Host names are rejected, since they would have to
/// be resolved and may have several addresses.
fn parse_listen_or_off(text: &str) -> Result<Option<SocketAddr>, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| {
        "must be an IP address with a port, such as 127.0.0.1:6379 or [::1]:6379, or off".to_owned()
    })
}

fn parse_master_names(text: &str) -> Result<Vec<String>, String> {
    let names: Vec<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
    if names.iter().any(|name| name.is_empty() || name.contains(char::is_whitespace)) {
        return Err("must be comma-separated names, such as mymaster,jobs".to_owned());
    }
    Ok(names)
}

/// Parses an address that clients connect to.
fn parse_address(text: &str) -> Result<Address, String> {
    let error = "must be a host with a port, such as 10.0.0.1:6379 or [::1]:6379";
    let parsed = parse_listen_address(text).map_err(|_| error)?;
    Ok(Address { host: parsed.host, port: parsed.port.ok_or(error)? })
}

/// Parses a list of URLs without paths.
fn parse_urls(text: &str) -> Result<Vec<String>, String> {
    let is_url = |url: &&str| {
        let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
        host.is_some_and(|host| !host.is_empty() && host.bytes().all(is_host_byte))
    };
    let urls: Vec<&str> = text.split(',').map(|url| url.trim().trim_end_matches('/')).collect();
    if urls.iter().all(is_url) {
        Ok(urls.into_iter().map(str::to_owned).collect())
    } else {
        Err("must be comma-separated URLs, such as http://10.0.0.1:2379,http://10.0.0.2:2379"
            .to_owned())
    }
}

fn format_listen_or_off(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "off".to_owned(), |address| address.to_string())
}
