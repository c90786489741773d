//! The banner that a node prints at startup.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use log::Level;
use raft_model::events::{LogEvent, log_event};
use raft_model::{Boot, ClusterId, Incarnation};
use raft_ops::config::{Config, StorageClass, SyncPolicy, TlsConfig, TlsMode};
use raft_ops::daemon::{LogFormat, LogHandle, RECORDER_TARGET};

use crate::data::directory::pluralize;

/// Returns a warning for each setting that can lose acknowledged writes.
pub fn durability_warnings(config: &Config) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if config.cluster.storage_class == StorageClass::Memory {
        warnings.push("StorageClass = InMemoryStorage: all data is lost at a restart");
    }
    if config.storage.sync == SyncPolicy::None {
        warnings.push("Sync = none: a power failure may lose acknowledged writes");
    }
    warnings
}

/// Describes who may connect. User permissions are irrelevant here: without TLS, an attacker can
/// also impersonate a node, and nodes need no permissions.
fn security_summary(tls: &TlsConfig) -> &'static str {
    match tls.mode {
        TlsMode::Off if !tls.serves_strangers() => {
            "no TLS: serves only loopback and the cluster's own hosts"
        }
        TlsMode::Allow | TlsMode::Prefer if !tls.serves_strangers() => {
            "TLS is optional for loopback and the cluster's own hosts; others need it"
        }
        TlsMode::Off => "no TLS: anyone who can reach this port can read and change all data",
        TlsMode::Allow | TlsMode::Prefer => {
            "TLS is optional: anyone who can reach this port can read and change all data"
        }
        TlsMode::Require => "only TLS; clients need a certificate or a user's token",
    }
}

/// The summary that a node prints about itself at startup.
pub struct StartupBanner {
    /// The node's id and label.
    pub(super) node: String,
    /// The path of the configuration file.
    pub(super) configuration: String,
    /// The cluster name.
    pub(super) cluster: String,
    /// `None` until the cluster has been bootstrapped.
    pub(super) cluster_id: Option<ClusterId>,
    /// The data directory's random id.
    pub(super) incarnation: Incarnation,
    /// The number of starts on this data directory.
    pub(super) boot: Boot,
    /// `None` with `InMemoryStorage`.
    pub(super) directory: Option<PathBuf>,
    /// How much disk space the settings need; `None` with `InMemoryStorage`.
    pub(super) disk_requirement: Option<String>,
    /// The address on which the node listens, or the first of several.
    pub listen_address: SocketAddr,
    pub(super) tls: TlsConfig,
    /// What recovery found, one line per fact.
    pub(super) recovery_notes: Vec<String>,
    pub(super) recovery_time: Duration,
    /// The number of log entries that the node has yet to apply.
    pub(super) replay_entries: u64,
    pub(super) warnings: Vec<String>,
}

impl StartupBanner {
    /// Writes the banner to the log. With the text format, the structured event goes only to the
    /// recorder, which stores events for `raft-ctl explain`.
    pub fn print(&self, log: &LogHandle) {
        match log.format() {
            LogFormat::Text => {
                log.print(&self.to_text());
                let queue = log.queue();
                for warning in &self.warnings {
                    queue.print_with_level(Level::Warn, &format!("  WARNING        {warning}\n"));
                }
                self.log(RECORDER_TARGET);
            }
            LogFormat::Json => self.log("raft_node"),
        }
    }

    /// Writes a one-line banner, for a node started by `--all` whose events aren't displayed.
    pub fn print_brief(&self, log: &LogHandle) {
        let data = match &self.directory {
            Some(directory) => format!("data in {}", directory.display()),
            None => "data in memory".to_owned(),
        };
        log.print(&format!("listening on {}, {data}\n", self.listen_address));
        self.log(RECORDER_TARGET);
    }

    /// Formats the banner as human-readable text, without the warnings.
    fn to_text(&self) -> String {
        let mut text = format!("raft {}  node {}\n", env!("CARGO_PKG_VERSION"), self.node);
        let mut write_line = |name: &str, value: &str| {
            writeln!(text, "  {name:<14} {value}").expect("writing to a String cannot fail");
        };
        write_line("configuration", &self.configuration);
        let id = self.cluster_id.map_or("not formed yet".to_owned(), |id| id.to_string());
        write_line("cluster", &format!("{}  {id}", self.cluster));
        let directory = self.directory.as_ref().map(|path| path.display().to_string());
        write_line("data", directory.as_deref().unwrap_or("in memory"));
        if let Some(requirement) = &self.disk_requirement {
            write_line("disk", requirement);
        }
        write_line("listening on", &self.listen_address.to_string());
        write_line("security", security_summary(&self.tls));
        write_line("start", &format!("{} of incarnation {}", self.boot, self.incarnation));
        write_line("recovery", &format!("{} ms", self.recovery_time.as_millis()));
        for note in &self.recovery_notes {
            write_line("", note);
        }
        if self.replay_entries > 0 {
            let entries = pluralize(self.replay_entries, "entry", "entries");
            write_line(
                "replay",
                &format!("{entries} to apply; `caught_up` says when that is done"),
            );
        }
        text
    }

    /// Logs the banner as a structured event.
    pub fn log(&self, target: &str) {
        let StartupBanner { cluster, configuration, .. } = self;
        let directory = self.directory.as_ref().map(|path| path.display().to_string());
        let level = if self.warnings.is_empty() { Level::Info } else { Level::Warn };
        log_event!(LogEvent::NodeStarted, target: target, level: level;
            version = env!("CARGO_PKG_VERSION"), configuration, cluster,
            cluster_id = self.cluster_id.map(|id| id.to_string()), data = directory,
            disk = self.disk_requirement.as_deref(), listening:% = self.listen_address,
            tls = self.tls.mode.name(), boot = self.boot.0, incarnation:% = self.incarnation,
            recovery_seconds = self.recovery_time.as_secs_f64(),
            recovery = self.recovery_notes.join("\n"), replay_entries = self.replay_entries,
            warnings = self.warnings.join("\n"));
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use raft_ops::config::{self, Overrides};

    use super::*;

    fn sample_banner() -> StartupBanner {
        StartupBanner {
            node: "1 (A)".to_owned(),
            configuration: "raft.ini".to_owned(),
            cluster: "example".to_owned(),
            cluster_id: Some(ClusterId(0x6f1d)),
            incarnation: Incarnation(0xbeef),
            boot: Boot(4),
            directory: Some(PathBuf::from("/var/lib/raft/1")),
            disk_requirement: Some("up to 5 times the data + 512 MiB".to_owned()),
            listen_address: "10.0.0.1:3111".parse().expect("the address is valid"),
            tls: TlsConfig::default(),
            recovery_notes: vec![
                "8412 entries in 3 segments".to_owned(),
                "51 bytes cut".to_owned(),
            ],
            recovery_time: Duration::from_millis(12),
            replay_entries: 412,
            warnings: Vec::new(),
        }
    }

    #[test]
    fn banner_shows_version_settings_and_recovery_notes() {
        let expected = format!(
            "raft {}  node 1 (A)\n\
             \x20 configuration  raft.ini\n\
             \x20 cluster        example  00000000000000000000000000006f1d\n\
             \x20 data           /var/lib/raft/1\n\
             \x20 disk           up to 5 times the data + 512 MiB\n\
             \x20 listening on   10.0.0.1:3111\n\
             \x20 security       no TLS: serves only loopback and the cluster's own hosts\n\
             \x20 start          4 of incarnation 0000000000000000000000000000beef\n\
             \x20 recovery       12 ms\n\
             \x20                8412 entries in 3 segments\n\
             \x20                51 bytes cut\n\
             \x20 replay         412 entries to apply; `caught_up` says when that is done\n",
            env!("CARGO_PKG_VERSION")
        );
        assert_eq!(sample_banner().to_text(), expected);
    }

    #[test]
    fn banner_describes_tls_mode() {
        for (mode, serves_any_host, expected) in [
            (TlsMode::Off, true, "no TLS: anyone who can reach this port"),
            (TlsMode::Allow, true, "TLS is optional: anyone who can reach this port"),
            (TlsMode::Prefer, true, "TLS is optional: anyone who can reach this port"),
            (TlsMode::Prefer, false, "TLS is optional for loopback and the cluster's own hosts"),
            (TlsMode::Require, true, "only TLS; clients need a certificate or a user's token"),
        ] {
            let mut tls = TlsConfig::default();
            (tls.mode, tls.serves_any_host) = (mode, Some(serves_any_host));
            let text = StartupBanner { tls, ..sample_banner() }.to_text();
            assert!(text.contains(&format!("  security       {expected}")), "{mode:?}: {text}");
        }
    }

    #[test]
    fn non_durable_settings_produce_warnings() {
        let warnings_for = |settings: &str| {
            let node = "[Nodes]\nNode1 = A\n[Node.A]\nHost = 10.0.0.1\nPort = 3111";
            let file = format!("[Cluster]\nName = example\n{settings}\n{node}\n");
            let loaded =
                config::parse("raft.ini", file.as_bytes(), &Overrides::default(), [("", ""); 0]);
            durability_warnings(&loaded.expect("the configuration is valid").config)
        };
        let warnings = warnings_for("StorageClass = InMemoryStorage");
        assert_eq!(warnings, ["StorageClass = InMemoryStorage: all data is lost at a restart"]);
        let warnings = warnings_for("[Storage]\nSync = none");
        assert_eq!(warnings, ["Sync = none: a power failure may lose acknowledged writes"]);
    }

    #[test]
    fn banner_shows_that_cluster_is_not_bootstrapped() {
        let text = StartupBanner { cluster_id: None, directory: None, ..sample_banner() }.to_text();
        assert!(text.contains("not formed yet") && text.contains("in memory"), "{text}");
    }
}
