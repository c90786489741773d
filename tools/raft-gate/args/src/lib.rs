//! The command-line arguments of `raft-gate`, the proxy for Redis and etcd clients. They are in a
//! separate crate so that they are compiled without optimization.

#![allow(missing_docs, reason = "the doc comments are help texts")]

use std::path::PathBuf;

use clap::Parser;
use clap::builder::BoolishValueParser;
use raft_client::{ClientAuthFiles, Endpoint};
use raft_ops::config::GateConfig;
use raft_ops::daemon::exit::{BUG, CLEAN, CONFIGURATION, UNAVAILABLE, USAGE, format_help};
use raft_ops::daemon::{LogFilter, LogFormat};

/// Every exit code with its meaning.
pub const EXIT_CODES: [(u8, &str); 7] = [
    (CLEAN, "shut down cleanly"),
    (USAGE, "the command line is wrong"),
    (UNAVAILABLE, "the port is in use, or the system refuses a resource"),
    (CONFIGURATION, "the configuration is wrong"),
    (130, "stopped at once by a second SIGINT"),
    (BUG, "a bug"),
    (143, "stopped at once by a second SIGTERM"),
];

/// Serve programs written for Redis or etcd from a cluster of raft nodes
#[derive(Parser, Clone, Debug)]
#[command(name = "raft-gate", version, max_term_width = 80, after_help = after_help())]
pub struct GateArgs {
    /// Read the nodes and the settings from this file [default: ./raft.ini, else
    /// /etc/raft/raft.ini]
    #[arg(short, long, value_name = "FILE", env = "RAFT_CONFIG")]
    pub config: Option<PathBuf>,

    /// Connect to these nodes instead of the configured ones; one running node is enough to
    /// discover the others. The other settings in raft.ini still apply, unless you pass -c /dev/null
    #[arg(
        short,
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        value_parser = Endpoint::parse,
        env = "RAFT_ENDPOINTS"
    )]
    pub endpoints: Vec<Endpoint>,

    /// Connect to the nodes with TLS, and verify their certificates against the CAs in this file
    /// [default: as set in raft.ini]
    #[arg(long, value_name = "FILE", env = "RAFT_CA")]
    ca: Option<PathBuf>,

    /// Map certificate names to nodes, for example DNS:raft-{node}.example.com [default: NodeNames
    /// in raft.ini]
    #[arg(long, value_name = "NAMES", env = "RAFT_NODE_NAMES")]
    pub node_names: Option<String>,

    /// Authenticate to the cluster with this client certificate [default: client.pem, if raft.ini
    /// turns TLS on]
    #[arg(long, value_name = "FILE", env = "RAFT_CERT")]
    cert: Option<PathBuf>,

    /// The private key for --cert [default: the same name with the extension .key]
    #[arg(long, value_name = "FILE", env = "RAFT_CERT_KEY")]
    cert_key: Option<PathBuf>,

    /// Authenticate to the cluster with the token in this file
    #[arg(long, value_name = "FILE", env = "RAFT_TOKEN_FILE")]
    token_file: Option<PathBuf>,

    /// Listen for Redis clients at this address, or nowhere (off) [default: 127.0.0.1:6379]
    #[arg(
        long,
        value_name = "ADDRESS:PORT",
        value_parser = setting_parser("Redis"),
        env = "RAFT_GATE_REDIS"
    )]
    redis: Option<String>,

    /// Also listen for Redis clients on a Unix socket at this path
    #[arg(long, value_name = "FILE", value_parser = setting_parser("RedisSocket"), env = "RAFT_GATE_REDISSOCKET")]
    redis_socket: Option<String>,

    /// Listen for Redis Sentinel clients at this address [default: off]
    #[arg(
        long,
        value_name = "ADDRESS:PORT",
        value_parser = setting_parser("Sentinel"),
        env = "RAFT_GATE_SENTINEL"
    )]
    sentinel: Option<String>,

    /// Report these master names to Redis Sentinel clients [default: mymaster]
    #[arg(
        long,
        value_name = "NAME,...",
        value_parser = setting_parser("SentinelNames"),
        env = "RAFT_GATE_SENTINELNAMES"
    )]
    sentinel_names: Option<String>,

    /// Direct Redis Sentinel clients to this address [default: the gate's own]
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = setting_parser("SentinelAddress"),
        env = "RAFT_GATE_SENTINELADDRESS"
    )]
    sentinel_address: Option<String>,

    /// Advertise the Sentinel port to other gates under this address
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = setting_parser("SentinelAnnounce"),
        env = "RAFT_GATE_SENTINELANNOUNCE"
    )]
    sentinel_announce: Option<String>,

    /// Require the password in this file, or a token, on the Sentinel port
    #[arg(
        long,
        value_name = "FILE",
        value_parser = setting_parser("SentinelPasswordFile"),
        env = "RAFT_GATE_SENTINELPASSWORDFILE"
    )]
    sentinel_password_file: Option<String>,

    /// Accept the SENTINEL command on the Redis port too [default: True]
    #[arg(
        long,
        value_name = "SWITCH",
        value_parser = setting_parser("SentinelOnRedisPort"),
        env = "RAFT_GATE_SENTINELONREDISPORT"
    )]
    sentinel_on_redis_port: Option<String>,

    /// Listen for etcd clients at this address, or nowhere (off) [default:
    /// 127.0.0.1:2379]
    #[arg(
        long,
        value_name = "ADDRESS:PORT",
        value_parser = setting_parser("Etcd"),
        env = "RAFT_GATE_ETCD"
    )]
    pub etcd: Option<String>,

    /// Advertise these gate URLs to etcd clients [default: the URL that a client uses]
    #[arg(
        long,
        value_name = "URL,...",
        value_parser = setting_parser("EtcdUrls"),
        env = "RAFT_GATE_ETCDURLS"
    )]
    etcd_urls: Option<String>,

    /// Require TLS from clients, and present the certificate in this file
    #[arg(
        long,
        value_name = "FILE",
        value_parser = setting_parser("Certificate"),
        env = "RAFT_GATE_CERTIFICATE"
    )]
    server_cert: Option<String>,

    /// The private key for --server-cert [default: the same name with the extension .key]
    #[arg(long, value_name = "FILE", value_parser = setting_parser("Key"), env = "RAFT_GATE_KEY")]
    server_cert_key: Option<String>,

    /// Let etcd clients log in with certificates issued by these CAs; the Common Name is the user
    #[arg(long, value_name = "FILE", value_parser = setting_parser("ClientCa"), env = "RAFT_GATE_CLIENTCA")]
    client_ca: Option<String>,

    /// Map client certificate names to users, and reject all other certificates
    #[arg(
        long,
        value_name = "NAMES",
        value_parser = setting_parser("ClientNames"),
        env = "RAFT_GATE_CLIENTNAMES"
    )]
    client_names: Option<String>,

    /// Respond to each command within this time [default: 2800ms]
    #[arg(long, value_name = "TIME", value_parser = setting_parser("Timeout"), env = "RAFT_GATE_TIMEOUT")]
    timeout: Option<String>,

    /// Serve at most this many clients at a time [default: 10000]
    #[arg(
        long,
        value_name = "N",
        value_parser = setting_parser("MaxClients"),
        env = "RAFT_GATE_MAXCLIENTS"
    )]
    max_clients: Option<String>,

    /// Allow at most this many operations in an etcd transaction [default: 128]
    #[arg(long, value_name = "N", value_parser = setting_parser("MaxTxnOps"), env = "RAFT_GATE_MAXTXNOPS")]
    max_txn_ops: Option<String>,

    /// Allow FLUSHDB and FLUSHALL, which delete all keys
    #[arg(long, value_parser = BoolishValueParser::new(), env = "RAFT_GATE_ALLOWFLUSH")]
    allow_flush: bool,

    /// Require all clients to log in with the token of a cluster user, or none (False) [default:
    /// those on other hosts, and all if the gate's own user is an admin]
    #[arg(
        long,
        value_name = "SWITCH",
        num_args = 0..=1,
        default_missing_value = "True",
        value_parser = setting_parser("RequireLogin"),
        env = "RAFT_GATE_REQUIRELOGIN"
    )]
    require_login: Option<String>,

    /// Log events at this level and above (off, error, warn, info, debug, trace) [default: info]
    #[arg(long, value_name = "LEVEL", env = "RAFT_LOG")]
    pub log: Option<LogFilter>,

    /// Log a line of text or a JSON object for each event
    #[arg(long, value_name = "FORMAT", env = "RAFT_LOG_FORMAT", default_value = "text")]
    pub log_format: LogFormat,

    /// Check the configuration, the certificates and the token file, and exit
    #[arg(long)]
    pub check_config: bool,

    /// Write the manual page and shell completions into this directory
    #[arg(long, value_name = "DIR", hide = true, exclusive = true)]
    pub pages: Option<PathBuf>,
}

fn after_help() -> String {
    format!("{SETTINGS_HELP}\n\n{}", format_help(&EXIT_CODES))
}

const SETTINGS_HELP: &str = "\
The section [Gate] of the file has the same settings. Options override the environment, which \
overrides the file.

SIGUSR2 restarts or upgrades the gate without refusing a connection.";

/// Returns a clap value parser that validates an option like the `[Gate]` setting `key`.
fn setting_parser(
    key: &'static str,
) -> impl Fn(&str) -> Result<String, String> + Clone + Send + Sync + 'static {
    move |text| GateConfig::default().set(key, text).map(|()| text.to_owned())
}

impl GateArgs {
    /// The files with which the gate authenticates to the cluster.
    pub fn auth_files(&self) -> ClientAuthFiles {
        ClientAuthFiles {
            ca: self.ca.clone(),
            certificate: self.cert.clone(),
            key: self.cert_key.clone(),
            token: self.token_file.clone(),
        }
    }

    /// Overrides the settings from the configuration file with those from the command line.
    pub fn apply_overrides(&self, gate_config: &mut GateConfig) {
        let options = [
            ("Redis", &self.redis),
            ("RedisSocket", &self.redis_socket),
            ("Sentinel", &self.sentinel),
            ("SentinelNames", &self.sentinel_names),
            ("SentinelAddress", &self.sentinel_address),
            ("SentinelAnnounce", &self.sentinel_announce),
            ("SentinelPasswordFile", &self.sentinel_password_file),
            ("SentinelOnRedisPort", &self.sentinel_on_redis_port),
            ("Etcd", &self.etcd),
            ("EtcdUrls", &self.etcd_urls),
            ("Certificate", &self.server_cert),
            ("Key", &self.server_cert_key),
            ("ClientCa", &self.client_ca),
            ("ClientNames", &self.client_names),
            ("Timeout", &self.timeout),
            ("MaxClients", &self.max_clients),
            ("MaxTxnOps", &self.max_txn_ops),
            ("RequireLogin", &self.require_login),
        ];
        // The private key in the configuration file doesn't belong to a certificate from the
        // command line.
        if self.server_cert.is_some() {
            gate_config.key = None;
        }
        for (key, value) in options {
            if let Some(value) = value {
                gate_config.set(key, value).expect("the value parser has validated the option");
            }
        }
        gate_config.allow_flush |= self.allow_flush;
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use raft_ops::config::{self, Overrides};

    use super::*;

    #[test]
    fn help_shows_config_file_defaults() {
        let ini = b"[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = 3111\n";
        let environment: [(&str, &str); 0] = [];
        let loaded = config::parse("raft.ini", ini, &Overrides::default(), environment).unwrap();
        let effective = loaded.effective();
        let (_, section) = effective.split_once("[Gate]\n").unwrap();
        let (section, _) = section.split_once("\n\n").unwrap();
        let help = GateArgs::command().render_help().to_string();
        let help = help.split_whitespace().collect::<Vec<&str>>().join(" ");
        let values = section.lines().filter_map(|line| Some(line.split_once(" = ")?.1));
        let values: Vec<&str> = values.filter(|value| *value != "False").collect();
        assert_eq!(values.len(), 7, "{section}");
        for value in values {
            assert!(help.contains(&format!("[default: {value}]")), "{value} isn't in\n{help}");
        }
    }

    #[test]
    fn options_override_config_file() {
        let mut gate_config = GateConfig::default();
        gate_config.set("MaxClients", "7").unwrap();
        gate_config.set("AllowFlush", "True").unwrap();
        let flags = ["--redis", "off", "--timeout", "1s", "--etcd", "[::1]:7", "--require-login"];
        let flags = ["raft-gate"].into_iter().chain(flags);
        GateArgs::try_parse_from(flags).unwrap().apply_overrides(&mut gate_config);
        assert_eq!((gate_config.redis, gate_config.max_clients), (None, 7));
        assert!(gate_config.allow_flush && gate_config.require_login);
        assert_eq!(gate_config.timeout.as_secs(), 1);
        assert_eq!(gate_config.etcd, Some("[::1]:7".parse().unwrap()));
    }
}
