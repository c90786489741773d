//! The banner that a node prints when it has started.

use std::fmt::Write;

use crate::config::{Config, StorageClass, SyncPolicy, TlsMode};
use crate::daemon::{Log, LogFormat, TO_RECORD};
use crate::node::{Banner, Start};
use log::Level;

/// Settings that make it possible to lose acknowledged writes.
pub(crate) fn warnings(config: &Config) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if config.cluster.storage_class == StorageClass::Memory {
        warnings.push("StorageClass = InMemoryStorage: all data is lost at a restart");
    }
    if config.storage.sync == SyncPolicy::None {
        warnings.push("Sync = none: a power cut may lose acknowledged writes");
    }
    warnings
}

/// Who may connect. Users and their permissions don't matter here: without TLS, an attacker can also
/// pretend to be a node, and nodes need no permission.
const fn security(mode: TlsMode) -> &'static str {
    match mode {
        TlsMode::Off => "no TLS: anyone who can reach this port can read and change all data",
        TlsMode::Allow | TlsMode::Prefer => {
            "TLS is optional: anyone who can reach this port can read and change all data"
        }
        TlsMode::Require => "only TLS; clients need a certificate or a user's token",
    }
}

/// The part of the banner that is known before the node runs. What the node finds completes it.
pub(crate) struct Introduction {
    node: String,
    cluster: String,
    configuration: String,
    tls: TlsMode,
    warnings: Vec<&'static str>,
}

impl Introduction {
    /// Collects what is known before the node runs.
    pub(crate) fn of(start: &Start) -> Introduction {
        let config = &start.config;
        let label = config.node_by_id(start.me).map_or("-", |node| &node.label);
        Introduction {
            node: format!("{} ({label})", start.me),
            cluster: config.cluster.name.clone(),
            configuration: start.config_path.display().to_string(),
            tls: start.tls.mode,
            warnings: warnings(config),
        }
    }

    /// Writes the banner to the log. If it is text, the event is only recorded.
    pub(crate) fn show(&self, banner: &Banner, log: &Log) {
        match log.format() {
            LogFormat::Text => {
                log.say(&self.text(banner));
                let lines = log.lines();
                for warning in &self.warnings {
                    lines.report(Level::Warn, &format!("  WARNING        {warning}\n"));
                }
                self.log(TO_RECORD, banner);
            }
            LogFormat::Json => self.log(module_path!(), banner),
        }
    }

    /// Writes the banner in one line, for a node of `--all` whose events aren't shown.
    pub(crate) fn show_briefly(&self, banner: &Banner, log: &Log) {
        let data = match &banner.directory {
            Some(directory) => format!("data in {}", directory.display()),
            None => "data in memory".to_owned(),
        };
        log.say(&format!("listening on {}, {data}\n", banner.listening));
        self.log(TO_RECORD, banner);
    }

    /// The banner as text for people, without the warnings.
    fn text(&self, banner: &Banner) -> String {
        let mut text = format!("raft {}  node {}\n", env!("CARGO_PKG_VERSION"), self.node);
        let mut line = |name: &str, value: &str| {
            writeln!(text, "  {name:<14} {value}").expect("a string takes any text");
        };
        line("configuration", &self.configuration);
        let id = banner.cluster.map_or("not formed yet".to_owned(), |id| id.to_string());
        line("cluster", &format!("{}  {id}", self.cluster));
        let directory = banner.directory.as_ref().map(|path| path.display().to_string());
        line("data", directory.as_deref().unwrap_or("in memory"));
        line("listening on", &banner.listening.to_string());
        line("security", security(self.tls));
        line("start", &format!("{} of incarnation {}", banner.boot, banner.incarnation));
        line("recovery", &format!("{} ms", banner.took.as_millis()));
        for found in &banner.recovery {
            line("", found);
        }
        text
    }

    /// The banner as a log event for programs.
    fn log(&self, target: &str, banner: &Banner) {
        let Introduction { cluster, configuration, .. } = self;
        let directory = banner.directory.as_ref().map(|path| path.display().to_string());
        let level = if self.warnings.is_empty() { Level::Info } else { Level::Warn };
        log::log!(
            target: target, level,
            version = env!("CARGO_PKG_VERSION"),
            configuration,
            cluster,
            cluster_id = banner.cluster.map(|id| id.to_string()),
            data = directory,
            listening:% = banner.listening,
            tls = self.tls.name(),
            boot = banner.boot.0,
            incarnation:% = banner.incarnation,
            recovery_seconds = banner.took.as_secs_f64(),
            recovery = banner.recovery.join("\n"),
            warnings = self.warnings.join("\n");
            "node_started"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use crate::config::{self, Overrides};
    use crate::daemon::Recorder;
    use crate::model::{Boot, ClusterId, Incarnation, NodeId};

    use super::*;

    fn introduction(settings: &str) -> Introduction {
        let file = format!(
            "[Cluster]\nName = example\n{settings}\n[Nodes]\nNode1 = A\n[Node.A]\nHost = 10.0.0.1\n\
             Port = 3111\n"
        );
        let environment: [(&str, &str); 0] = [];
        let overrides = Overrides::default();
        let loaded = config::parse("raft.ini", file.as_bytes(), &overrides, environment);
        let loaded = loaded.expect("a right configuration");
        Introduction::of(&Start {
            machine: crate::kv_server::STORE,
            tls: loaded.tls().clone(),
            config: loaded.config,
            me: NodeId::new(1).expect("not 0"),
            http: None,
            max_memory: None,
            nodes_here: 1,
            config_path: PathBuf::from("raft.ini"),
            overrides,
            begin: crate::node::Begin::Together,
            restore: None,
            no_repair: false,
            ignore_permissions: false,
            terminal: false,
            recorder: Recorder::default(),
            banner: Box::new(|_| ()),
        })
    }

    fn banner() -> Banner {
        Banner {
            cluster: Some(ClusterId(0x6f1d)),
            incarnation: Incarnation(0xbeef),
            boot: Boot(4),
            directory: Some(PathBuf::from("/var/lib/raft/1")),
            listening: "10.0.0.1:3111".parse().expect("an address"),
            recovery: vec!["8412 entries in 3 segments".to_owned(), "51 bytes cut".to_owned()],
            took: Duration::from_millis(12),
        }
    }

    #[test]
    fn the_banner_says_what_runs_from_what_and_what_recovery_found() {
        let expected = format!(
            "raft {}  node 1 (A)\n\
             \x20 configuration  raft.ini\n\
             \x20 cluster        example  00000000000000000000000000006f1d\n\
             \x20 data           /var/lib/raft/1\n\
             \x20 listening on   10.0.0.1:3111\n\
             \x20 security       no TLS: anyone who can reach this port can read and change all data\n\
             \x20 start          4 of incarnation 0000000000000000000000000000beef\n\
             \x20 recovery       12 ms\n\
             \x20                8412 entries in 3 segments\n\
             \x20                51 bytes cut\n",
            env!("CARGO_PKG_VERSION")
        );
        assert_eq!(introduction("").text(&banner()), expected);
    }

    #[test]
    fn the_banner_says_who_may_connect() {
        for (mode, expected) in [
            ("off", "no TLS: anyone who can reach this port"),
            ("allow", "TLS is optional: anyone who can reach this port"),
            ("prefer", "TLS is optional: anyone who can reach this port"),
            ("require", "only TLS; clients need a certificate or a user's token"),
        ] {
            let text = introduction(&format!("[Tls]\nMode = {mode}")).text(&banner());
            assert!(text.contains(&format!("  security       {expected}")), "{mode}: {text}");
        }
    }

    #[test]
    fn what_voids_the_promise_of_durability_is_said_at_the_start() {
        let warnings = introduction("StorageClass = InMemoryStorage").warnings;
        assert_eq!(warnings, ["StorageClass = InMemoryStorage: all data is lost at a restart"]);
        let warnings = introduction("[Storage]\nSync = none").warnings;
        assert_eq!(warnings, ["Sync = none: a power cut may lose acknowledged writes"]);
    }

    #[test]
    fn the_banner_says_that_a_node_has_no_cluster_yet() {
        let fresh = Banner { cluster: None, directory: None, ..banner() };
        let text = introduction("").text(&fresh);
        assert!(text.contains("not formed yet") && text.contains("in memory"), "{text}");
    }
}
