//! `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`: the commands of a client that has a cache.
//!
//! Such a client subscribes to changed keys, as others subscribe to channels (`pubsub.rs`). So it hears `OK` only
//! when the leader has confirmed that. `invalidations.rs` then tells it what to drop from its cache.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::table::Entry;
use raft_commands::redis::{Mistake, Reply, Words, quoted};

use super::batch::Kind;
use super::calls::{After, Job};
use super::clients::{Client, ClientId};
use super::config::{NOTIFICATIONS_COMMAND, explain_outdated};
use super::invalidations::Unsent;
use super::requests::{Disposition, Handled};
use super::{Gate, Now};
use crate::redis::command::find;

/// The state of a client whose tracking is on.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    pub(super) options: Options,
    /// Whether `CLIENT CACHING` has made an exception for its next command or transaction.
    has_exception: bool,
    /// Whether an invalidation has found that the connection of `REDIRECT` has ended.
    pub(super) is_redirect_broken: bool,
    pub(super) unsent: Unsent,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Options {
    pub(super) selection: Selection,
    /// The connection that gets the invalidations, if it is another one.
    pub(super) redirect: Option<ClientId>,
    /// `NOLOOP`: the client isn't told of its own writes.
    pub(super) skips_own_writes: bool,
}

/// Which keys are tracked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Selection {
    /// All that the client reads.
    #[default]
    AllReads,
    /// Those that it reads after `CLIENT CACHING YES`.
    OptIn,
    /// Those that it reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All with one of its prefixes, whether it has read them or not.
    Broadcast,
}

/// A valid `CLIENT TRACKING ON`.
#[derive(Debug)]
pub(super) struct TrackingRequest {
    options: Options,
    topics: Vec<Topic>,
}

impl Gate {
    /// Begins `CLIENT TRACKING ON|OFF [option ...]`. The client's earlier commands are done.
    pub(super) fn switch_tracking(
        &mut self,
        place: usize,
        words: &mut Words<'_>,
        now: Now,
    ) -> Handled {
        if words.takes("OFF") {
            self.stop_tracking(place);
            return Ok(Reply::OK.into());
        }
        if !words.takes("ON") {
            return Err(Mistake::Syntax);
        }
        let (options, prefixes) = self.parse_options(place, words)?;
        let client = &self.clients[place];
        client.check_switch(options.selection)?;
        let topics = client.topics_for(options.selection, prefixes)?;
        if self.nodes_report {
            self.subscribe_to_keys(place, options, topics);
            return Ok(Disposition::Begun);
        }
        // An older leader would end the link at such a topic. This command fails while there can be one.
        let after = After::Track(Box::new(TrackingRequest { options, topics }));
        let job = Job::new(client.database, vec![NOTIFICATIONS_COMMAND.into()], after);
        Ok(self.submit(place, Kind::Read, job, now))
    }

    /// Continues `CLIENT TRACKING ON` after the nodes' reply has shown their version.
    pub(super) fn resume_tracking(&mut self, id: ClientId, request: TrackingRequest, reply: Reply) {
        if !matches!(reply, Reply::Bulk(_)) {
            return self.finish(id, &explain_outdated(reply));
        }
        self.nodes_report = true;
        self.subscribe_to_keys(id.place, request.options, request.topics);
    }

    /// Reads the options after `ON`, and returns them with the prefixes.
    fn parse_options(
        &self,
        place: usize,
        words: &mut Words<'_>,
    ) -> Result<(Options, Vec<Bytes>), Mistake> {
        let mut options = Options::default();
        let mut prefixes = Vec::new();
        while !words.is_empty() {
            match &words.next()?.to_ascii_lowercase()[..] {
                b"bcast" => options.select(Selection::Broadcast)?,
                b"optin" => options.select(Selection::OptIn)?,
                b"optout" => options.select(Selection::OptOut)?,
                b"noloop" => options.skips_own_writes = true,
                // The word is copied, because the original would keep the whole input buffer alive.
                b"prefix" => prefixes.push(Bytes::copy_from_slice(&words.next()?)),
                b"redirect" if options.redirect.is_some() => {
                    return Err(Mistake::Other(
                        "A client can only redirect to a single other client",
                    ));
                }
                b"redirect" => {
                    options.redirect = Some(self.find_receiver(place, words.integer()?)?)
                }
                _ => return Err(Mistake::Syntax),
            }
        }
        Ok((options, prefixes))
    }

    /// The connection with this id. It must be of the same user, since it will learn the names of keys.
    fn find_receiver(&self, place: usize, number: i64) -> Result<ClientId, Mistake> {
        let mut clients = self.clients.iter().map(|(_, client)| client);
        let found = clients.find(|client| client.id.number == number.cast_unsigned());
        match found.filter(|other| !other.is_on_sentinel_port) {
            Some(other) if self.have_same_user(&self.clients[place], other) => Ok(other.id),
            _ => Err(Mistake::Other("The client ID you want redirect to does not exist")),
        }
    }

    /// The lines of `INFO` about the tracked keys.
    pub(super) fn about_tracking(&self) -> String {
        let mut keys = 0;
        let mut items = 0;
        let mut prefixes = 0;
        for user in self.users.iter() {
            keys += user.caches.table.keys();
            items += user.caches.table.items;
            prefixes += user.registry.topics(TopicKind::KeyPrefix).len();
        }
        format!(
            "tracking_total_keys:{keys}\r\ntracking_total_items:{items}\r\n\
             tracking_total_prefixes:{prefixes}\r\n"
        )
    }
}

impl Options {
    fn select(&mut self, selection: Selection) -> Result<(), Mistake> {
        if self.selection == Selection::AllReads || self.selection == selection {
            self.selection = selection;
            Ok(())
        } else if [self.selection, selection].contains(&Selection::Broadcast) {
            Err(Mistake::Other("OPTIN and OPTOUT are not compatible with BCAST"))
        } else {
            Err(Mistake::Other("You can't specify both OPTIN mode and OPTOUT mode"))
        }
    }
}

impl Client {
    /// Which keys are tracked for it; `None` if its tracking is off.
    pub(super) fn selection(&self) -> Option<Selection> {
        self.tracker.as_ref().map(|tracker| tracker.options.selection)
    }

    pub(super) fn skips_own_writes(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.options.skips_own_writes)
    }

    /// Turns its tracking on, or changes the options. The leader has confirmed its topics.
    pub(super) fn start_tracking(&mut self, options: Options) {
        let tracker = self.tracker.get_or_insert_default();
        tracker.options = options;
        tracker.has_exception = false;
        tracker.is_redirect_broken = false;
    }

    /// Whether the keys that this job reads must be tracked.
    pub(super) fn caches_reads_of(&self, job: &Job) -> bool {
        let Some(tracker) = &self.tracker else { return false };
        // If a write is repeated after an election, its missing report would cost the client its whole cache.
        if !job.call.commands.iter().any(|words| find_cacheable(&words[0]).is_some()) {
            return false;
        }
        // A `CLIENT CACHING` within a transaction would run too late, so the gate assumes that it says yes.
        let has_own_commands = matches!(job.after, After::Exec(_));
        match tracker.options.selection {
            Selection::AllReads => true,
            Selection::OptIn => tracker.has_exception || has_own_commands,
            Selection::OptOut => !tracker.has_exception,
            Selection::Broadcast => false,
        }
    }

    /// Carries out `CLIENT CACHING YES|NO`.
    pub(super) fn make_exception(&mut self, words: &mut Words<'_>) -> Result<(), Mistake> {
        let Some(tracker) = &mut self.tracker else {
            return Err(Mistake::Other(
                "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
                 OPTOUT mode enabled",
            ));
        };
        let (needed, mistake) = if words.takes("YES") {
            (
                Selection::OptIn,
                "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            )
        } else if words.takes("NO") {
            (
                Selection::OptOut,
                "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            )
        } else {
            return Err(Mistake::Syntax);
        };
        if tracker.options.selection != needed {
            return Err(Mistake::Other(mistake));
        }
        tracker.has_exception = true;
        Ok(())
    }

    /// Ends the effect of `CLIENT CACHING`, unless the client is within a transaction.
    pub(super) fn end_exception(&mut self) {
        if let Some(tracker) = &mut self.tracker
            && self.queue.is_none()
        {
            tracker.has_exception = false;
        }
    }

    /// The reply to `CLIENT GETREDIR`: -1 without tracking, and 0 without a redirect.
    pub(super) fn redirect_number(&self) -> i64 {
        let Some(tracker) = &self.tracker else { return -1 };
        tracker.options.redirect.map_or(0, |receiver| receiver.number.cast_signed())
    }

    /// The reply to `CLIENT TRACKINGINFO`.
    pub(super) fn tracking_info(&self) -> Reply {
        let mut flags = vec![if self.tracker.is_some() { "on" } else { "off" }];
        if let Some(tracker) = &self.tracker {
            flags.extend_from_slice(match (tracker.options.selection, tracker.has_exception) {
                (Selection::AllReads, _) => &[],
                (Selection::Broadcast, _) => &["bcast"],
                (Selection::OptIn, false) => &["optin"],
                (Selection::OptIn, true) => &["optin", "caching-yes"],
                (Selection::OptOut, false) => &["optout"],
                (Selection::OptOut, true) => &["optout", "caching-no"],
            });
            flags.extend(tracker.options.skips_own_writes.then_some("noloop"));
            flags.extend(tracker.is_redirect_broken.then_some("broken_redirect"));
        }
        let prefixes = self.subscriber.names(TopicKind::KeyPrefix).iter().cloned();
        Reply::map([
            ("flags", Reply::Set(flags.into_iter().map(Reply::bulk).collect())),
            ("redirect", Reply::Integer(self.redirect_number())),
            ("prefixes", Reply::Array(prefixes.map(Reply::Bulk).collect())),
        ])
    }

    /// Refuses the changes of the selection for which Redis demands `CLIENT TRACKING OFF` first.
    fn check_switch(&self, new: Selection) -> Result<(), Mistake> {
        let Some(old) = self.selection().filter(|old| *old != new) else { return Ok(()) };
        let what = match (old, new) {
            (Selection::Broadcast, _) | (_, Selection::Broadcast) => "BCAST mode on/off",
            (Selection::AllReads, _) | (_, Selection::AllReads) => return Ok(()),
            _ => "OPTIN/OPTOUT mode",
        };
        Err(Mistake::Text(format!(
            "You can't switch {what} before disabling tracking for this client, and then re-enabling it \
             with a different mode."
        )))
    }

    /// The topics to which it must subscribe.
    fn topics_for(
        &self,
        selection: Selection,
        mut prefixes: Vec<Bytes>,
    ) -> Result<Vec<Topic>, Mistake> {
        if selection != Selection::Broadcast {
            if !prefixes.is_empty() {
                return Err(Mistake::Other("PREFIX option requires BCAST mode to be enabled"));
            }
            return Ok(vec![Topic { kind: TopicKind::ReadKeys, name: Bytes::new() }]);
        }
        let mut earlier = BTreeSet::new();
        for prefix in &prefixes {
            if let Some(other) = overlapping(prefix, self.subscriber.names(TopicKind::KeyPrefix)) {
                return Err(overlap(prefix, "an existing", other));
            }
            if let Some(other) = overlapping(prefix, &earlier) {
                return Err(overlap(other, "another provided", prefix));
            }
            earlier.insert(prefix.clone());
        }
        if prefixes.is_empty() {
            prefixes.push(Bytes::new());
        }
        let topics = prefixes.into_iter().map(|prefix| Topic::new(TopicKind::KeyPrefix, prefix));
        topics.collect::<Result<_, _>>().map_err(Mistake::Other)
    }
}

/// The command with this name, if a client can cache what it returns.
pub(super) fn find_cacheable(name: &[u8]) -> Option<&'static Entry> {
    find(name).filter(|entry| !entry.writes() || matches!(entry.name, "evalsha" | "xread"))
}

/// One of `prefixes` that begins with `name`, or with which `name` begins. They don't overlap each other, so
/// only the two neighbours of `name` can.
pub(super) fn overlapping<'a>(name: &[u8], prefixes: &'a BTreeSet<Bytes>) -> Option<&'a Bytes> {
    let before = prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(name))).next_back();
    let after = prefixes.range::<[u8], _>((Bound::Excluded(name), Bound::Unbounded)).next();
    let shorter = before.filter(|prefix| name.starts_with(prefix));
    shorter.or(after.filter(|prefix| prefix.starts_with(name)))
}

fn overlap(prefix: &[u8], which: &str, other: &[u8]) -> Mistake {
    Mistake::Text(format!(
        "Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not overlap.",
        quoted(prefix),
        quoted(other)
    ))
}
