//! The client-side caching commands: `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.
//!
//! A tracking client subscribes to key changes in the same way that other clients subscribe to
//! channels (`pubsub.rs`). So it receives `OK` only once the leader has confirmed the subscription.
//! `invalidations.rs` then sends it the keys to drop from its cache.
//!
//! A client's *slot* is its index in `Gate::clients`.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::table::CommandSpec;
use raft_commands::redis::{ArgError, Args, Reply, truncate_for_error};

use super::batch::BatchKind;
use super::calls::{CallJob, Continuation};
use super::clients::{Client, ClientId};
use super::config::{NOTIFICATIONS_COMMAND, map_unsupported_error};
use super::invalidations::InvalidationQueue;
use super::requests::{Disposition, HandlerResult};
use super::{ClockReading, Gate};
use crate::redis::command::find;

/// The state of a client whose tracking is on.
#[derive(Debug, Default)]
pub(super) struct TrackingState {
    pub(super) options: TrackingOptions,
    /// Whether `CLIENT CACHING` has overridden the default for the next command or transaction.
    has_caching_override: bool,
    /// Whether an invalidation has found the `REDIRECT` connection closed.
    pub(super) is_redirect_broken: bool,
    pub(super) unsent: InvalidationQueue,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct TrackingOptions {
    pub(super) mode: TrackingMode,
    /// The connection that receives the invalidations instead of this one, if any.
    pub(super) redirect: Option<ClientId>,
    /// `NOLOOP`: the client isn't notified of its own writes.
    pub(super) skips_own_writes: bool,
}

/// Which keys are tracked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum TrackingMode {
    /// All keys that the client reads.
    #[default]
    AllReads,
    /// The keys that the client reads after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that the client reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that match one of the client's prefixes, whether or not it has read them.
    Broadcast,
}

/// A valid `CLIENT TRACKING ON`.
#[derive(Debug)]
pub(super) struct TrackingRequest {
    options: TrackingOptions,
    topics: Vec<Topic>,
}

impl Gate {
    /// Starts `CLIENT TRACKING ON|OFF [option ...]`. The client's earlier commands have completed.
    pub(super) fn handle_client_tracking(
        &mut self,
        slot: usize,
        args: &mut Args<'_>,
        now: ClockReading,
    ) -> HandlerResult {
        if args.consume_option("OFF") {
            self.stop_tracking(slot);
            return Ok(Reply::OK.into());
        }
        if !args.consume_option("ON") {
            return Err(ArgError::Syntax);
        }
        let (options, prefixes) = self.parse_tracking_options(slot, args)?;
        let client = &self.clients[slot];
        client.check_mode_change(options.mode)?;
        let topics = client.tracking_topics(options.mode, prefixes)?;
        if self.nodes_support_reports {
            self.subscribe_to_keys(slot, options, topics);
            return Ok(Disposition::Started);
        }
        // An older leader would close the *link*, the gate's subscription connection, on receiving
        // a subscription to keys. So first probe with a command that fails unless all nodes support
        // tracking. They do from the same feature level as batch reports, hence
        // `nodes_support_reports`.
        let continuation =
            Continuation::EnableTracking(Box::new(TrackingRequest { options, topics }));
        let job = CallJob::new(client.database, vec![NOTIFICATIONS_COMMAND.into()], continuation);
        Ok(self.submit(slot, BatchKind::Read, job, now))
    }

    /// Continues `CLIENT TRACKING ON` after the nodes' reply has shown their version.
    pub(super) fn resume_tracking(&mut self, id: ClientId, request: TrackingRequest, reply: Reply) {
        if !matches!(reply, Reply::Bulk(_)) {
            return self.finish_command(id, &map_unsupported_error(reply));
        }
        self.nodes_support_reports = true;
        self.subscribe_to_keys(id.slot, request.options, request.topics);
    }

    /// Reads the options after `ON`, and returns them with the prefixes.
    fn parse_tracking_options(
        &self,
        slot: usize,
        args: &mut Args<'_>,
    ) -> Result<(TrackingOptions, Vec<Bytes>), ArgError> {
        let mut options = TrackingOptions::default();
        let mut prefixes = Vec::new();
        while !args.is_empty() {
            match &args.next()?.to_ascii_lowercase()[..] {
                b"bcast" => options.set_mode(TrackingMode::Broadcast)?,
                b"optin" => options.set_mode(TrackingMode::OptIn)?,
                b"optout" => options.set_mode(TrackingMode::OptOut)?,
                b"noloop" => options.skips_own_writes = true,
                // The argument is copied, because the original would keep the whole input buffer
                // alive.
                b"prefix" => prefixes.push(Bytes::copy_from_slice(&args.next()?)),
                b"redirect" if options.redirect.is_some() => {
                    return Err(ArgError::Other(
                        "A client can only redirect to a single other client",
                    ));
                }
                b"redirect" => {
                    options.redirect = Some(self.find_redirect_target(slot, args.next_integer()?)?)
                }
                _ => return Err(ArgError::Syntax),
            }
        }
        Ok((options, prefixes))
    }

    /// Finds the connection with this client id. It must belong to the same user, since it will
    /// learn key names.
    fn find_redirect_target(&self, slot: usize, serial: i64) -> Result<ClientId, ArgError> {
        let mut clients = self.clients.iter().map(|(_, client)| client);
        let target = clients.find(|client| client.id.serial == serial.cast_unsigned());
        match target.filter(|other| !other.is_on_sentinel_port) {
            Some(other) if self.have_same_user(&self.clients[slot], other) => Ok(other.id),
            _ => Err(ArgError::Other("The client ID you want redirect to does not exist")),
        }
    }

    /// The `INFO` lines about tracked keys.
    pub(super) fn tracking_stats_info(&self) -> String {
        let mut key_count = 0;
        let mut reader_count = 0;
        let mut prefix_count = 0;
        for user in self.users.iter() {
            key_count += user.caches.tracking_table.key_count();
            reader_count += user.caches.tracking_table.reader_count;
            prefix_count += user.registry.topics(TopicKind::KeyPrefix).len();
        }
        format!(
            "tracking_total_keys:{key_count}\r\ntracking_total_items:{reader_count}\r\n\
             tracking_total_prefixes:{prefix_count}\r\n"
        )
    }
}

impl TrackingOptions {
    fn set_mode(&mut self, mode: TrackingMode) -> Result<(), ArgError> {
        if self.mode == TrackingMode::AllReads || self.mode == mode {
            self.mode = mode;
            Ok(())
        } else if [self.mode, mode].contains(&TrackingMode::Broadcast) {
            Err(ArgError::Other("OPTIN and OPTOUT are not compatible with BCAST"))
        } else {
            Err(ArgError::Other("You can't specify both OPTIN mode and OPTOUT mode"))
        }
    }
}

impl Client {
    /// Which keys are tracked for the client; `None` if tracking is off.
    pub(super) fn tracking_mode(&self) -> Option<TrackingMode> {
        self.tracker.as_ref().map(|tracker| tracker.options.mode)
    }

    pub(super) fn skips_own_writes(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.options.skips_own_writes)
    }

    /// Turns tracking on, or changes its options. The leader has confirmed the client's topics.
    pub(super) fn start_tracking(&mut self, options: TrackingOptions) {
        let tracker = self.tracker.get_or_insert_default();
        tracker.options = options;
        tracker.has_caching_override = false;
        tracker.is_redirect_broken = false;
    }

    /// Whether the keys that this job reads must be tracked.
    pub(super) fn should_track_reads(&self, job: &CallJob) -> bool {
        let Some(tracker) = &self.tracker else { return false };
        // Don't track a call without cacheable commands. If such a write were retried after an
        // election, its response would lack the list of keys read, and the gate would have to flush
        // the client's whole cache.
        if !job.call.commands.iter().any(|args| find_cacheable(&args[0]).is_some()) {
            return false;
        }
        // A `CLIENT CACHING` within a transaction would run too late, so the gate assumes that it says yes.
        let has_local_commands = matches!(job.continuation, Continuation::Exec(_));
        match tracker.options.mode {
            TrackingMode::AllReads => true,
            TrackingMode::OptIn => tracker.has_caching_override || has_local_commands,
            TrackingMode::OptOut => !tracker.has_caching_override,
            TrackingMode::Broadcast => false,
        }
    }

    /// Executes `CLIENT CACHING YES|NO`.
    pub(super) fn set_caching_override(&mut self, args: &mut Args<'_>) -> Result<(), ArgError> {
        let Some(tracker) = &mut self.tracker else {
            return Err(ArgError::Other(
                "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
                 or OPTOUT mode enabled",
            ));
        };
        let (required_mode, message) = if args.consume_option("YES") {
            (
                TrackingMode::OptIn,
                "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            )
        } else if args.consume_option("NO") {
            (
                TrackingMode::OptOut,
                "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            )
        } else {
            return Err(ArgError::Syntax);
        };
        if tracker.options.mode != required_mode {
            return Err(ArgError::Other(message));
        }
        tracker.has_caching_override = true;
        Ok(())
    }

    /// Ends the effect of `CLIENT CACHING`, unless the client is within a transaction.
    pub(super) fn clear_caching_override(&mut self) {
        if let Some(tracker) = &mut self.tracker
            && self.transaction.is_none()
        {
            tracker.has_caching_override = false;
        }
    }

    /// The reply to `CLIENT GETREDIR`: -1 without tracking, and 0 without a redirect.
    pub(super) fn redirect_id(&self) -> i64 {
        let Some(tracker) = &self.tracker else { return -1 };
        tracker.options.redirect.map_or(0, |receiver| receiver.serial.cast_signed())
    }

    /// The reply to `CLIENT TRACKINGINFO`.
    pub(super) fn tracking_info(&self) -> Reply {
        let mut flags = vec![if self.tracker.is_some() { "on" } else { "off" }];
        if let Some(tracker) = &self.tracker {
            flags.extend_from_slice(match (tracker.options.mode, tracker.has_caching_override) {
                (TrackingMode::AllReads, _) => &[],
                (TrackingMode::Broadcast, _) => &["bcast"],
                (TrackingMode::OptIn, false) => &["optin"],
                (TrackingMode::OptIn, true) => &["optin", "caching-yes"],
                (TrackingMode::OptOut, false) => &["optout"],
                (TrackingMode::OptOut, true) => &["optout", "caching-no"],
            });
            flags.extend(tracker.options.skips_own_writes.then_some("noloop"));
            flags.extend(tracker.is_redirect_broken.then_some("broken_redirect"));
        }
        let prefixes = self.subscriber.topic_names(TopicKind::KeyPrefix).iter().cloned();
        Reply::map([
            ("flags", Reply::Set(flags.into_iter().map(Reply::bulk).collect())),
            ("redirect", Reply::Integer(self.redirect_id())),
            ("prefixes", Reply::Array(prefixes.map(Reply::Bulk).collect())),
        ])
    }

    /// Rejects the mode changes for which Redis requires `CLIENT TRACKING OFF` first.
    fn check_mode_change(&self, new_mode: TrackingMode) -> Result<(), ArgError> {
        let Some(old_mode) = self.tracking_mode().filter(|old_mode| *old_mode != new_mode) else {
            return Ok(());
        };
        let setting = match (old_mode, new_mode) {
            (TrackingMode::Broadcast, _) | (_, TrackingMode::Broadcast) => "BCAST mode on/off",
            (TrackingMode::AllReads, _) | (_, TrackingMode::AllReads) => return Ok(()),
            _ => "OPTIN/OPTOUT mode",
        };
        Err(ArgError::Formatted(format!(
            "You can't switch {setting} before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        )))
    }

    /// The topics to which the client must subscribe for this mode and these prefixes.
    fn tracking_topics(
        &self,
        mode: TrackingMode,
        mut prefixes: Vec<Bytes>,
    ) -> Result<Vec<Topic>, ArgError> {
        if mode != TrackingMode::Broadcast {
            if !prefixes.is_empty() {
                return Err(ArgError::Other("PREFIX option requires BCAST mode to be enabled"));
            }
            return Ok(vec![Topic { kind: TopicKind::ReadKeys, name: Bytes::new() }]);
        }
        let mut seen_prefixes = BTreeSet::new();
        for prefix in &prefixes {
            if let Some(other) =
                find_overlapping_prefix(prefix, self.subscriber.topic_names(TopicKind::KeyPrefix))
            {
                return Err(overlap_error(prefix, "an existing", other));
            }
            if let Some(other) = find_overlapping_prefix(prefix, &seen_prefixes) {
                return Err(overlap_error(other, "another provided", prefix));
            }
            seen_prefixes.insert(prefix.clone());
        }
        if prefixes.is_empty() {
            prefixes.push(Bytes::new());
        }
        let topics = prefixes.into_iter().map(|prefix| Topic::new(TopicKind::KeyPrefix, prefix));
        topics.collect::<Result<_, _>>().map_err(ArgError::Other)
    }
}

/// The command with this name, if a client can cache what it returns.
pub(super) fn find_cacheable(name: &[u8]) -> Option<&'static CommandSpec> {
    find(name).filter(|spec| !spec.is_write() || matches!(spec.name, "evalsha" | "xread"))
}

/// Finds a prefix that starts with `name`, or that `name` starts with. The `prefixes` don't overlap
/// each other, so only the two neighbours of `name` can match.
pub(super) fn find_overlapping_prefix<'a>(
    name: &[u8],
    prefixes: &'a BTreeSet<Bytes>,
) -> Option<&'a Bytes> {
    let before = prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(name))).next_back();
    let after = prefixes.range::<[u8], _>((Bound::Excluded(name), Bound::Unbounded)).next();
    let shorter = before.filter(|prefix| name.starts_with(prefix));
    shorter.or(after.filter(|prefix| prefix.starts_with(name)))
}

fn overlap_error(prefix: &[u8], qualifier: &str, other: &[u8]) -> ArgError {
    ArgError::Formatted(format!(
        "Prefix '{}' overlaps with {qualifier} prefix '{}'. Prefixes for a single client must \
         not overlap.",
        truncate_for_error(prefix),
        truncate_for_error(other)
    ))
}
