//! A connection's settings for `CLIENT TRACKING`.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::{ArgError, Args, Reply, truncate_for_error};

use super::connection::Client;
use super::invalidations::InvalidationQueue;
use crate::redis::gate::types::{
    CallJob, Continuation, TrackingMode, TrackingOptions, find_cacheable,
};

/// The state of a client whose tracking is on.
#[derive(Debug, Default)]
pub(crate) struct TrackingState {
    pub(crate) options: TrackingOptions,
    /// Whether `CLIENT CACHING` has overridden the default for the next command or transaction.
    has_caching_override: bool,
    /// Whether an invalidation has found the `REDIRECT` connection closed.
    pub(crate) is_redirect_broken: bool,
    pub(super) unsent: InvalidationQueue,
}

impl Client {
    /// Which keys are tracked for the client; `None` if tracking is off.
    pub(crate) fn tracking_mode(&self) -> Option<TrackingMode> {
        self.tracker.as_ref().map(|tracker| tracker.options.mode)
    }

    pub(crate) fn skips_own_writes(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.options.skips_own_writes)
    }

    /// Turns tracking on, or changes its options. The leader has confirmed the client's topics.
    pub(crate) fn start_tracking(&mut self, options: TrackingOptions) {
        let tracker = self.tracker.get_or_insert_default();
        tracker.options = options;
        tracker.has_caching_override = false;
        tracker.is_redirect_broken = false;
    }

    /// Whether the keys that this job reads must be tracked.
    pub(crate) fn should_track_reads(&self, job: &CallJob) -> bool {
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
    pub(crate) fn set_caching_override(&mut self, args: &mut Args<'_>) -> Result<(), ArgError> {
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
    pub(crate) fn clear_caching_override(&mut self) {
        if let Some(tracker) = &mut self.tracker
            && self.transaction.is_none()
        {
            tracker.has_caching_override = false;
        }
    }

    /// The reply to `CLIENT GETREDIR`: -1 without tracking, and 0 without a redirect.
    pub(crate) fn redirect_id(&self) -> i64 {
        let Some(tracker) = &self.tracker else { return -1 };
        tracker.options.redirect.map_or(0, |receiver| receiver.serial.cast_signed())
    }

    /// The reply to `CLIENT TRACKINGINFO`.
    pub(crate) fn tracking_info(&self) -> Reply {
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
    pub(crate) fn check_mode_change(&self, new_mode: TrackingMode) -> Result<(), ArgError> {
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
    pub(crate) fn tracking_topics(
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
