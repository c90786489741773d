//! The `INFO` command and the gate's Prometheus metrics.
//!
//! The gate stores no data. For the `Keyspace` and `Memory` sections it first queries the nodes
//! with the internal command `RAFT.KEYSPACE`, and omits the key counts if that fails.

use bytes::Bytes;
use raft_commands::redis::Reply;
use raft_commands::redis::table::REDIS_VERSION;
use raft_ops::metrics::Metric;

use super::LocalContext;
use super::health::{info_error, replication_info};
use crate::audit;
use crate::credentials::certificate_metrics;
use crate::metrics::{cpu_times, format_prometheus};
use crate::redis::gate::blocking::blocked_clients_info;
use crate::redis::gate::clients::{Clients, GateCounters};
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::{BatchKind, CallJob, Continuation, Disposition};

/// The internal command that returns the nodes' key counts and memory usage.
pub(super) const KEYSPACE_COMMAND: &str = "raft.keyspace";

const SECONDS_PER_DAY: u64 = 86_400;

impl LocalContext<'_> {
    /// Starts `INFO` for the `requested` sections. Only the nodes can count the keys.
    pub(crate) fn start_info(&mut self, slot: usize, requested: &[Bytes]) -> Disposition {
        let client = &self.clients[slot];
        if let Some(error) = info_error(client, self.env) {
            return error.into();
        }
        // `Stats` needs the count of expired keys. The nodes include it
        // in every response, so the same query refreshes it.
        let needs_nodes = is_section_requested(requested, "Keyspace")
            || is_section_requested(requested, "Memory")
            || is_section_requested(requested, "Stats");
        // While the rest of a failed pipeline is being rejected, none of its commands are sent to
        // the cluster.
        if !needs_nodes || client.pipeline.rejection_reply().is_some() {
            return self.info_reply(slot, requested, None).into();
        }
        let continuation = Continuation::Info(requested.into());
        let job = CallJob::new(client.database, vec![KEYSPACE_COMMAND.into()], continuation);
        self.outboxes.submit(slot, BatchKind::Info, job, self.clients, self.env)
    }

    /// The reply to `INFO` for the `requested` sections. `keyspace_reply` is the reply to
    /// `RAFT.KEYSPACE`, if the nodes were queried. The constant lines are included because clients
    /// look for them.
    pub(crate) fn info_reply(
        &mut self,
        slot: usize,
        requested: &[Bytes],
        keyspace_reply: Option<&Reply>,
    ) -> Reply {
        let replication = is_section_requested(requested, "Replication")
            .then(|| replication_info(&mut self.clients[slot], self.env));
        let (dataset_bytes, keyspace_lines) = keyspace_reply.and_then(parse_keyspace_reply).unzip();
        let GateCounters { connections, commands, errors, input_bytes, output_bytes, .. } =
            self.clients.counters();
        let uptime_secs = self.env.uptime().as_secs();
        let tracking_clients =
            self.clients.iter().filter(|(_, client)| client.tracker.is_some()).count();
        let etcd_metrics = self.env.settings().etcd_metrics.as_ref();
        let sections = [
            (
                "Server",
                format!(
                    "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\narch_bits:{}\r\n\
                         raft_version:{}\r\n\
                         process_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{uptime_secs}\r\n\
                         uptime_in_days:{}\r\n",
                    usize::BITS,
                    env!("CARGO_PKG_VERSION"),
                    std::process::id(),
                    self.env.settings().port,
                    uptime_secs / SECONDS_PER_DAY,
                ),
            ),
            (
                "Clients",
                format!(
                    "connected_clients:{}\r\ntracking_clients:{tracking_clients}\r\n",
                    self.clients.len()
                ) + &blocked_clients_info(self.clients),
            ),
            ("Memory", self.env.memory_info(dataset_bytes)),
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
                ) + &self.clients.statistics().key_stats_info()
                    + &self.registries.pubsub_info()
                    + &self.caches.tracking_stats_info(self.registries),
            ),
            ("Replication", replication.unwrap_or_default()),
            ("CPU", cpu_info()),
            ("Commandstats", self.clients.statistics().command_stats_info()),
            ("Errorstats", self.clients.statistics().error_stats_info()),
            ("Cluster", "cluster_enabled:0\r\n".to_owned()),
            ("Etcd", etcd_metrics.map_or_else(String::new, |etcd| etcd.format_info())),
        ];
        let sections = sections.into_iter().chain(keyspace_lines.map(|lines| ("Keyspace", lines)));
        render_sections(sections, requested)
    }
}

/// Renders the metrics in the Prometheus text format.
pub(crate) fn render_metrics(clients: &Clients, env: &Environment) -> String {
    let counters = clients.counters();
    let uptime_secs = env.uptime().as_secs();
    let mut metrics = vec![
        (Metric::GATE_CONNECTED_CLIENTS, clients.len() as u64),
        env.health().writable_metric(),
        (Metric::GATE_UPTIME_SECONDS, uptime_secs),
        (Metric::GATE_ACCEPTED_CONNECTIONS, counters.connections),
        (Metric::GATE_REFUSED_CONNECTIONS, counters.rejected_connections),
        (Metric::GATE_REFUSED_LOGINS, counters.rejected_logins),
        (Metric::GATE_COMMANDS, counters.commands),
        (Metric::GATE_ERRORS, counters.errors),
        (Metric::GATE_CHANGES, counters.write_batches),
        (Metric::GATE_READS, counters.read_batches),
        (Metric::GATE_INPUT_BYTES, counters.input_bytes),
        (Metric::GATE_OUTPUT_BYTES, counters.output_bytes),
    ];
    metrics.extend(env.settings().etcd_metrics.iter().flat_map(|etcd| etcd.collect()));
    format_prometheus(&[metrics, audit::metrics(), certificate_metrics()].concat())
}

/// The `CPU` section of `INFO`: the CPU time of the gate, in seconds.
fn cpu_info() -> String {
    let [user, system] = cpu_times().unwrap_or_default().map(|time| time.as_secs_f64());
    format!("used_cpu_sys:{system:.6}\r\nused_cpu_user:{user:.6}\r\n")
}

/// Builds the reply to `INFO` from the `requested` sections. Each section is a name and its lines.
pub(crate) fn render_sections(
    sections: impl IntoIterator<Item = (&'static str, String)>,
    requested: &[Bytes],
) -> Reply {
    let sections = sections.into_iter().filter(|(name, _)| is_section_requested(requested, name));
    let texts: Vec<_> = sections.map(|(name, lines)| format!("# {name}\r\n{lines}")).collect();
    Reply::verbatim(texts.join("\r\n"))
}

/// Whether `INFO` with the arguments `requested` includes `section`.
fn is_section_requested(requested: &[Bytes], section: &str) -> bool {
    let is_named =
        |name: &str| requested.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let wants_default = requested.is_empty() || is_named("default");
    (wants_default && section != "Commandstats")
        || [section, "all", "everything"].into_iter().any(is_named)
}

/// Returns the store size in bytes, and a line for each non-empty database. The reply to
/// `RAFT.KEYSPACE` holds the size, the number of expiring keys, and then the number of keys in each
/// database.
fn parse_keyspace_reply(keyspace_reply: &Reply) -> Option<(i64, String)> {
    let Reply::Array(numbers) = keyspace_reply else { return None };
    let mut numbers = numbers.iter().map(|reply| match reply {
        Reply::Integer(number) => *number,
        _ => 0,
    });
    let dataset_bytes = numbers.next()?;
    let mut expiring_count = numbers.next()?;
    let lines =
        numbers.enumerate().filter(|(_, key_count)| *key_count > 0).map(|(database, key_count)| {
            // Nodes count the expiring keys of all databases together, so the total is attributed
            // to the lowest-numbered databases.
            let expires = expiring_count.min(key_count);
            expiring_count -= expires;
            format!("db{database}:keys={key_count},expires={expires},avg_ttl=0\r\n")
        });
    Some((dataset_bytes, lines.collect()))
}
