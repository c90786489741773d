//! What the gate says of itself: `INFO` and its metrics.
//!
//! The gate has no data. So for `Keyspace` and `Memory` it first asks the nodes with the internal command
//! `RAFT.KEYSPACE`, and leaves the keys out if that fails. A client's *place* is its index in
//! `Gate::clients`.

use bytes::Bytes;
use raft_commands::redis::Reply;
use raft_commands::redis::link::TopicKind;
use raft_commands::redis::table::VERSION;

use super::batch::Kind;
use super::calls::{After, Job};
use super::clients::Client;
use super::requests::Disposition;
use super::{Gate, Now};
use crate::audit;
use crate::files::certificate_metrics;
use crate::metrics::prometheus;

/// The command with which the nodes count their keys and their memory.
pub(super) const KEYSPACE_COMMAND: &str = "raft.keyspace";

const SECONDS_PER_DAY: u64 = 86_400;

/// What the gate has done since it started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connections: u64,
    pub(crate) refused_connections: u64,
    pub(crate) refused_logins: u64,
    pub(crate) commands: u64,
    pub(crate) errors: u64,
    /// Batches of changes that were sent.
    pub(crate) changes: u64,
    /// Batches of reads, and checks of logins, that were sent.
    pub(crate) reads: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

impl Gate {
    /// Begins `INFO` for these sections. Only the nodes can count the keys.
    pub(super) fn begin_info(&mut self, place: usize, wanted: &[Bytes], now: Now) -> Disposition {
        if let Some(error) = self.info_error(place) {
            return error.into();
        }
        let client = &self.clients[place];
        // The count of expired keys comes with any answer.
        let needs_nodes = is_wanted(wanted, "Keyspace")
            || is_wanted(wanted, "Memory")
            || (self.nodes_report && is_wanted(wanted, "Stats"));
        // While the rest of a failed pipeline is refused, nothing of it goes to the cluster.
        if !needs_nodes || client.pipeline.refusal().is_some() {
            return self.info(wanted, None, now).into();
        }
        let job =
            Job::new(client.database, vec![KEYSPACE_COMMAND.into()], After::Info(wanted.into()));
        self.submit(place, Kind::Info, job, now)
    }

    /// The reply to `INFO` for the `wanted` sections. `counted` is the reply to `RAFT.KEYSPACE`, if the nodes
    /// were asked. The constant lines are there because clients look for them.
    pub(super) fn info(&self, wanted: &[Bytes], counted: Option<&Reply>, now: Now) -> Reply {
        let (dataset_bytes, keyspace_lines) = counted.and_then(keyspace).unzip();
        let Counters { connections, commands, errors, input_bytes, output_bytes, .. } =
            self.counters;
        let seconds = now.time.since(self.started).as_secs();
        let tracking = self.clients.iter().filter(|(_, client)| client.tracker.is_some()).count();
        let sections = [
            (
                "Server",
                format!(
                    "redis_version:{VERSION}\r\nredis_mode:standalone\r\narch_bits:{}\r\n\
                     raft_version:{}\r\n\
                     process_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{seconds}\r\n\
                     uptime_in_days:{}\r\n",
                    usize::BITS,
                    env!("CARGO_PKG_VERSION"),
                    std::process::id(),
                    self.settings.port,
                    seconds / SECONDS_PER_DAY,
                ),
            ),
            (
                "Clients",
                format!(
                    "connected_clients:{}\r\ntracking_clients:{tracking}\r\n",
                    self.clients.len()
                ) + &self.about_waiting(),
            ),
            ("Memory", self.about_memory(dataset_bytes)),
            (
                "Persistence",
                "loading:0\r\nrdb_bgsave_in_progress:0\r\naof_rewrite_in_progress:0\r\n".to_owned(),
            ),
            (
                "Stats",
                format!(
                    "total_connections_received:{connections}\r\n\
                     total_commands_processed:{commands}\r\ntotal_error_replies:{errors}\r\n\
                     total_net_input_bytes:{input_bytes}\r\ntotal_net_output_bytes:{output_bytes}\r\n"
                ) + &self.statistics.about_keys()
                    + &self.about_subscriptions()
                    + &self.about_tracking(),
            ),
            ("Replication", self.about_replication()),
            ("Commandstats", self.statistics.about_commands()),
            ("Errorstats", self.statistics.about_errors()),
            ("Cluster", "cluster_enabled:0\r\n".to_owned()),
            ("Etcd", self.settings.etcd.as_ref().map_or_else(String::new, |etcd| etcd.lines())),
        ];
        let sections = sections.into_iter().chain(keyspace_lines.map(|lines| ("Keyspace", lines)));
        render_sections(sections, wanted)
    }

    /// The metrics, in the text format of Prometheus.
    pub(crate) fn metrics(&self, now: Now) -> String {
        let counted = self.counters;
        let uptime = now.time.since(self.started).as_secs();
        let mut metrics = vec![
            ("connected_clients", "Open connections.", self.clients.len() as u64),
            self.health.metric(),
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
        prometheus(&[metrics, audit::metrics(), certificate_metrics()].concat())
    }
}

/// The reply to `INFO`: those of the sections, each a name and its lines, that are `wanted`.
pub(super) fn render_sections(
    sections: impl IntoIterator<Item = (&'static str, String)>,
    wanted: &[Bytes],
) -> Reply {
    let sections = sections.into_iter().filter(|(name, _)| is_wanted(wanted, name));
    let texts: Vec<_> = sections.map(|(name, lines)| format!("# {name}\r\n{lines}")).collect();
    Reply::text(texts.join("\r\n"))
}

/// Whether `INFO` with these words has this section.
fn is_wanted(wanted: &[Bytes], section: &str) -> bool {
    let is_named =
        |name: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_default = wanted.is_empty() || is_named("default");
    (wants_default && section != "Commandstats")
        || [section, "all", "everything"].into_iter().any(is_named)
}

/// The bytes of the store, and a line for each database that has keys. `counted` is the reply to
/// `RAFT.KEYSPACE`: the bytes, the number of expiring keys, and then the number of keys in each database.
fn keyspace(counted: &Reply) -> Option<(i64, String)> {
    let Reply::Array(numbers) = counted else { return None };
    let mut numbers = numbers.iter().map(|reply| match reply {
        Reply::Integer(number) => *number,
        _ => 0,
    });
    let bytes = numbers.next()?;
    let mut expiring = numbers.next()?;
    let lines = numbers.enumerate().filter(|(_, keys)| *keys > 0).map(|(database, keys)| {
        // Nodes count the expiring keys of all databases together, so they are attributed to the first ones.
        let expires = expiring.min(keys);
        expiring -= expires;
        format!("db{database}:keys={keys},expires={expires},avg_ttl=0\r\n")
    });
    Some((bytes, lines.collect()))
}

/// A client, as a line of `CLIENT LIST`.
pub(super) fn client_line(client: &Client, user: &str) -> String {
    let text = String::from_utf8_lossy;
    // The number of queued commands. Redis shows -1 outside a transaction.
    let multi = client.queue.as_ref().map_or(-1, |queue| queue.len() as i64);
    let [sub, psub, ssub] = TopicKind::OF_MESSAGES.map(|kind| client.subscriber.count(kind));
    // Redis' flags: `P` subscribed, `x` inside `MULTI`, `b` blocked, `t` tracking, and `N` for none of these.
    let flags = [
        (client.subscriber.is_subscribed(), 'P'),
        (multi >= 0, 'x'),
        (client.is_blocked(), 'b'),
        (client.tracker.is_some(), 't'),
    ];
    let flags: String =
        flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    format!(
        "id={} addr={} laddr={} name={} flags={} db={} sub={sub} psub={psub} ssub={ssub} multi={multi} \
         watch={} cmd={} user={user} redir={} resp={} lib-name={} lib-ver={}\n",
        client.id.number,
        client.address,
        client.local_address,
        text(&client.name),
        if flags.is_empty() { "N" } else { &flags },
        client.database.number(),
        client.watched.keys.len(),
        client.last_command,
        client.redirect_number(),
        client.version as u8,
        text(&client.library_name),
        text(&client.library_version),
    )
}
