//! Questions about a node itself. They are sent as reads, since every version of the protocol has those.

use bytes::Bytes;
use raft_model::{ByteReader, Incident, Index, Malformed, PutBytes};

use super::Announcement;
use super::archive::{ArchiveReport, ArchiverStatus, put_age, read_age};

/// The first bytes of the questions. The queries of the state machine have lower ones.
const EVENTS: u8 = 64;
const LOG_LEVELS: u8 = 65;
const CLIENTS: u8 = 66;
const PERMITS: u8 = 67;
const REPORT: u8 = 68;
const ARCHIVE: u8 = 69;
const SIGHTINGS: u8 = 70;
const ROSTER: u8 = 71;
const ARCHIVER: u8 = 72;
const PEER_STATE: u8 = 73;

/// The most incidents of a report.
#[doc(hidden)]
pub const MAX_REPORTED: usize = 255;

/// The longest text of a log filter.
const MAX_FILTER_BYTES: u8 = 255;

/// A question about the node that is asked, or a setting of this one process.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NodeQuestion {
    /// What the node has recorded, a page at a time.
    Events {
        /// Where the page begins: 0, or the end of the page before.
        from: u64,
    },
    /// Which events the node logs.
    LogLevels {
        /// What it is to log from now on, in the form of `--log`. Empty: as it was started.
        set: Option<String>,
    },
    /// The clients that ask most.
    Clients,
    /// Whether the client may do this. The answer is empty, or the text of the refusal.
    #[doc(hidden)]
    Permits(Intent),
    /// What a gate has refused its clients, at most [`MAX_REPORTED`].
    #[doc(hidden)]
    Report(Vec<Incident>),
    /// The node's [`ArchiveState`](super::ArchiveState). An archiver of version 0.9 sends its report with this.
    #[doc(hidden)]
    Archive { report: Option<ArchiveReport> },
    /// At which IP addresses the node sees the members that have host names.
    #[doc(hidden)]
    Sightings,
    /// A gate announces itself, and gets the [`Roster`](super::Roster) of its group.
    #[doc(hidden)]
    Roster(Announcement),
    /// An archiver reports, and gets the node's [`ArchiveState`](super::ArchiveState).
    #[doc(hidden)]
    Archiver(ArchiverStatus),
    /// The node's [`PeerState`](super::PeerState), for the repair of another node.
    #[doc(hidden)]
    PeerState,
}

/// What a client would like to do.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Intent {
    /// Send this command.
    Write(Bytes),
    Transfer,
    TakeSnapshot,
    ChangeMembers,
    ReadLog,
    SetLogLevels,
}

impl Intent {
    /// In the order of their numbers, from 1 on. A write has 0.
    const OTHERS: [Intent; 5] = [
        Intent::Transfer,
        Intent::TakeSnapshot,
        Intent::ChangeMembers,
        Intent::ReadLog,
        Intent::SetLogLevels,
    ];

    fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(Intent::OTHERS.iter().position(|it| it == self).map_or(0, |at| at as u8 + 1));
        if let Intent::Write(command) = self {
            out.put_slice(command);
        }
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<Intent, Malformed> {
        match reader.u8("intent")? {
            0 => Ok(Intent::Write(Bytes::copy_from_slice(reader.rest()))),
            number => {
                let intent = Intent::OTHERS.get(usize::from(number) - 1).cloned();
                intent.ok_or_else(|| reader.invalid("intent", 1, u64::from(number)))
            }
        }
    }
}

impl NodeQuestion {
    /// Appends the encoding to `out`. docs/wire-protocol.md describes it byte by byte.
    pub fn encode(&self, out: &mut impl PutBytes) {
        match self {
            NodeQuestion::Events { from } => {
                out.put_u8(EVENTS);
                out.put_u64_le(*from);
            }
            NodeQuestion::LogLevels { set } => {
                out.put_u8(LOG_LEVELS);
                out.put_bool(set.is_some());
                out.put_short_bytes(set.as_deref().unwrap_or_default().as_bytes());
            }
            NodeQuestion::Archive { report } => {
                out.put_u8(ARCHIVE);
                put_age(report.map(|report| report.age), out);
                out.put_u64_le(report.map_or(0, |report| report.last.0));
            }
            NodeQuestion::Archiver(status) => {
                out.put_u8(ARCHIVER);
                status.encode(out);
            }
            NodeQuestion::PeerState => out.put_u8(PEER_STATE),
            NodeQuestion::Clients => out.put_u8(CLIENTS),
            NodeQuestion::Sightings => out.put_u8(SIGHTINGS),
            NodeQuestion::Roster(announcement) => {
                out.put_u8(ROSTER);
                announcement.encode(out);
            }
            NodeQuestion::Permits(intent) => {
                out.put_u8(PERMITS);
                intent.encode(out);
            }
            NodeQuestion::Report(incidents) => {
                out.put_u8(REPORT);
                out.put_u8(incidents.len().min(MAX_REPORTED) as u8);
                incidents.iter().take(MAX_REPORTED).for_each(|incident| incident.encode(out));
            }
        }
    }

    /// Reads what [`NodeQuestion::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &[u8]) -> Result<NodeQuestion, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let question = match reader.u8("question")? {
            EVENTS => NodeQuestion::Events { from: reader.u64("first event")? },
            LOG_LEVELS => {
                let is_set = reader.bool("whether to set levels")?;
                let text = reader.short_text("log levels", MAX_FILTER_BYTES)?;
                NodeQuestion::LogLevels { set: is_set.then(|| text.to_owned()) }
            }
            ARCHIVE => {
                let age = read_age(&mut reader)?;
                let last = Index(reader.u64("last archived entry")?);
                NodeQuestion::Archive { report: age.map(|age| ArchiveReport { age, last }) }
            }
            ARCHIVER => NodeQuestion::Archiver(ArchiverStatus::decode(&mut reader)?),
            PEER_STATE => NodeQuestion::PeerState,
            CLIENTS => NodeQuestion::Clients,
            SIGHTINGS => NodeQuestion::Sightings,
            ROSTER => NodeQuestion::Roster(Announcement::decode(&mut reader)?),
            PERMITS => NodeQuestion::Permits(Intent::decode(&mut reader)?),
            REPORT => {
                let incidents = (0..reader.u8("incidents")?).map(|_| Incident::decode(&mut reader));
                NodeQuestion::Report(incidents.collect::<Result<_, _>>()?)
            }
            other => return Err(reader.invalid("question", 1, u64::from(other))),
        };
        reader.finish()?;
        Ok(question)
    }

    /// Whether an encoded query is a question about the node.
    #[must_use]
    pub fn is_kind_of(query: &[u8]) -> bool {
        query.first().is_some_and(|first| *first >= EVENTS)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_model::{Actor, IncidentKind};

    use super::*;

    #[test]
    fn a_question_is_read_as_it_was_written_and_a_cut_one_is_refused() {
        let levels = |set: Option<&str>| NodeQuestion::LogLevels { set: set.map(str::to_owned) };
        let events = NodeQuestion::Events { from: 7 };
        let actor =
            Actor { user: "ann".to_owned(), address: "[::1]:7".to_owned(), via: String::new() };
        let incident =
            Incident { kind: IncidentKind::Login, actor, reason: "no".to_owned(), count: 3 };
        let others = Intent::OTHERS.map(NodeQuestion::Permits).into_iter();
        let others = others.chain([NodeQuestion::Report(vec![incident; 2]), events]);
        let reports = [None, Some(ArchiveReport { age: Duration::from_secs(3), last: Index(9) })];
        let others = others.chain(reports.map(|report| NodeQuestion::Archive { report }));
        let others = others.chain([NodeQuestion::Roster(Announcement::default())]);
        let status = ArchiverStatus { archiver: 5, is_broken: true, ..reports[1].unwrap().into() };
        let others = others.chain([NodeQuestion::Archiver(status), NodeQuestion::PeerState]);
        for question in others.chain([None, Some("info,wire=debug"), Some("")].map(levels)) {
            let mut bytes = Vec::new();
            question.encode(&mut bytes);
            assert!(NodeQuestion::is_kind_of(&bytes));
            assert_eq!(NodeQuestion::decode(&bytes), Ok(question));
            for length in 0..bytes.len() {
                assert!(NodeQuestion::decode(&bytes[..length]).is_err(), "{length}");
            }
        }
    }
}
