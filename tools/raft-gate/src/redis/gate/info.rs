//! What the gate says of itself: `INFO`, its metrics, and the list of its commands.

use bytes::Bytes;
use raft_node::daemon;

use super::clients::Client;
use super::{Gate, Now};
use crate::files::certificate_metrics;
use crate::metrics::prometheus;
use crate::redis::command::{Entry, VERSION};
use crate::redis::resp::Reply;

/// What the gate has done since it started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connections: u64,
    pub(crate) refused_connections: u64,
    pub(crate) refused_logins: u64,
    pub(crate) commands: u64,
    pub(crate) errors: u64,
    pub(crate) changes: u64,
    pub(crate) reads: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

impl Gate {
    /// The answer to `INFO`. Clients look for some of its lines.
    pub(super) fn info(&self, wanted: &[Bytes], now: Now) -> Reply {
        let is_named =
            |name: &str| wanted.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all =
            wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
        let Counters { connections, commands, errors, input_bytes, output_bytes, .. } =
            self.counters;
        let seconds = now.time.since(self.started).as_secs();
        let sections = [
            (
                "Server",
                format!(
                    "redis_version:{VERSION}\r\nredis_mode:standalone\r\narch_bits:{}\r\n\
                     raft_version:{}\r\n\
                     process_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{seconds}\r\n",
                    usize::BITS,
                    env!("CARGO_PKG_VERSION"),
                    std::process::id(),
                    self.settings.port,
                ),
            ),
            ("Clients", format!("connected_clients:{}\r\n", self.clients.len())),
            ("Memory", memory()),
            ("Persistence", "loading:0\r\n".to_owned()),
            (
                "Stats",
                format!(
                    "total_connections_received:{connections}\r\n\
                     total_commands_processed:{commands}\r\ntotal_error_replies:{errors}\r\n\
                     total_net_input_bytes:{input_bytes}\r\ntotal_net_output_bytes:{output_bytes}\r\n"
                ),
            ),
            ("Replication", "role:master\r\nconnected_slaves:0\r\n".to_owned()),
            ("Cluster", "cluster_enabled:0\r\n".to_owned()),
            ("Etcd", self.settings.etcd.as_ref().map_or_else(String::new, |it| it.lines())),
        ];
        let sections = sections.iter().filter(|(name, _)| wants_all || is_named(name));
        let texts: Vec<_> = sections.map(|(name, lines)| format!("# {name}\r\n{lines}")).collect();
        Reply::text(texts.join("\r\n"))
    }

    /// The metrics, in the text format of Prometheus.
    pub(crate) fn metrics(&self, now: Now) -> String {
        let counted = self.counters;
        let uptime = now.time.since(self.started).as_secs();
        let mut metrics = vec![
            ("connected_clients", "Open connections.", self.clients.len() as u64),
            ("uptime_seconds", "Time since the start.", uptime),
            ("connections_total", "Connections that were accepted.", counted.connections),
            (
                "refused_connections_total",
                "Connections that were refused because there were too many.",
                counted.refused_connections,
            ),
            (
                "refused_logins_total",
                "Logins that were refused because the token was wrong.",
                counted.refused_logins,
            ),
            ("commands_total", "Commands of clients.", counted.commands),
            ("errors_total", "Commands that were answered with an error.", counted.errors),
            ("changes_total", "Entries of the log, each with many changes.", counted.changes),
            ("reads_total", "Questions to the cluster, each for many keys.", counted.reads),
            ("input_bytes_total", "Bytes that clients have sent.", counted.input_bytes),
            ("output_bytes_total", "Bytes that clients were sent.", counted.output_bytes),
        ];
        metrics.extend(self.settings.etcd.iter().flat_map(|etcd| etcd.list()));
        prometheus(&[metrics, certificate_metrics()].concat())
    }
}

/// The memory that the process takes. The section is empty if the system doesn't tell it.
fn memory() -> String {
    daemon::resident_bytes().map_or_else(String::new, |bytes| {
        format!("used_memory:{bytes}\r\nused_memory_human:{}\r\n", human(bytes))
    })
}

/// A number of bytes as Redis writes it for people.
fn human(bytes: u64) -> String {
    let (unit, letter) = match bytes >> 20 {
        0 => (1_u64 << 10, 'K'),
        1..1024 => (1 << 20, 'M'),
        _ => (1 << 30, 'G'),
    };
    format!("{:.2}{letter}", bytes as f64 / unit as f64)
}

/// A client, as a line of `CLIENT LIST`.
pub(super) fn about(client: &Client, user: &str) -> String {
    let text = String::from_utf8_lossy;
    let multi = client.queue.as_ref().map_or(-1, |queue| queue.commands.len() as i64);
    format!(
        "id={} addr={} name={} flags={} db={} sub=0 psub=0 ssub=0 multi={multi} watch={} cmd={} \
         user={user} redir=-1 resp={} lib-name={} lib-ver={}\n",
        client.id.number,
        client.address,
        text(&client.name),
        if multi < 0 { "N" } else { "x" },
        client.database.number(),
        client.watched.len(),
        client.last_command,
        client.version as u8,
        text(&client.library.0),
        text(&client.library.1),
    )
}

/// A command, in the form of `COMMAND INFO`.
pub(super) fn describe(entry: &'static Entry) -> Reply {
    let (first, last, step) = entry.keys;
    let flag = Reply::Status(if entry.writes { "write" } else { "readonly" }.into());
    Reply::Array(vec![
        Reply::bulk(entry.name),
        Reply::Integer(entry.arity.into()),
        Reply::Set(vec![flag]),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
    ])
}
