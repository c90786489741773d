//! Administrative requests, which address the node itself rather than its state machine. They are
//! sent as read queries, which every protocol version supports.
//!
//! Some come from a gate or an archiver.

use bytes::Bytes;
use raft_model::{AuditRecord, ByteReader, DecodeError, PutBytes};

use super::GateAnnouncement;
use super::archive::ArchiverStatus;

// The tag (first byte) of each request. State machine queries use lower tags.
const TAG_EVENTS: u8 = 64;
const TAG_LOG_LEVELS: u8 = 65;
const TAG_CLIENTS: u8 = 66;
const TAG_CHECK_PERMISSION: u8 = 67;
const TAG_AUDIT_REPORT: u8 = 68;
const TAG_ARCHIVE: u8 = 69;
const TAG_OBSERVED_ADDRESSES: u8 = 70;
const TAG_ANNOUNCE_GATE: u8 = 71;
const TAG_ARCHIVER_REPORT: u8 = 72;
const TAG_PEER_STATE: u8 = 73;
const TAG_DATA_AGE: u8 = 74;
const TAG_CERTIFICATES: u8 = 75;
const TAG_BOOTSTRAP: u8 = 76;
const TAG_CLOCK_OFFSETS: u8 = 77;

/// What follows `TAG_ARCHIVE`.
const ARCHIVE_RESERVED: [u8; 17] = [0; 17];

/// The maximum number of audit records in one report.
#[doc(hidden)]
pub const MAX_AUDIT_RECORDS: usize = 255;

/// The maximum length of a log filter.
const MAX_FILTER_BYTES: u8 = 255;

/// A request that inspects the receiving node, or changes a setting of that one process.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum AdminRequest {
    /// Reads one page of the node's event log.
    Events {
        /// The first event of the page: 0, or where the previous page ended.
        from: u64,
    },
    /// Gets or sets the node's log filter.
    LogLevels {
        /// The new filter, in the syntax of `--log`. An empty string restores the filter that the
        /// node started with.
        set: Option<String>,
    },
    /// Lists the busiest clients.
    Clients,
    /// Checks whether the client may perform an action. The response is empty if so, and otherwise
    /// the rejection text.
    #[doc(hidden)]
    CheckPermission(IntendedAction),
    /// Reports what a gate has denied its clients, in at most [`MAX_AUDIT_RECORDS`] records.
    #[doc(hidden)]
    AuditReport(Vec<AuditRecord>),
    /// Gets the node's [`ArchiveState`](super::ArchiveState).
    #[doc(hidden)]
    Archive,
    /// Gets the IP addresses at which the node observes the members that have host names.
    #[doc(hidden)]
    ObservedAddresses,
    /// Announces a gate, and gets the [`GateRoster`](super::GateRoster) of its group.
    #[doc(hidden)]
    AnnounceGate(GateAnnouncement),
    /// Reports an archiver's status, and gets the node's [`ArchiveState`](super::ArchiveState).
    #[doc(hidden)]
    ArchiverReport(ArchiverStatus),
    /// Gets the node's [`PeerState`](super::PeerState), in order to repair another node.
    #[doc(hidden)]
    PeerState,
    /// Gets the node's [`DataAge`](super::DataAge). It is rejected whenever a stale read would be.
    #[doc(hidden)]
    DataAge,
    /// Gets the node's [`CertificateReport`](super::CertificateReport).
    #[doc(hidden)]
    Certificates {
        /// Whether to list the certificates of the connected clients too.
        with_clients: bool,
    },
    /// Lets this process of an empty node take part in bootstrapping a cluster. The response is
    /// empty if the node agrees or has a cluster already, and otherwise the reason why it refuses.
    #[doc(hidden)]
    Bootstrap {
        /// Whether only to ask if the node would agree.
        is_dry_run: bool,
    },
    /// Gets the [`ClockOffsets`](raft_model::ClockOffsets) of the entries that the node has applied.
    #[doc(hidden)]
    ClockOffsets,
}

/// An action for which a client wants to check its permission.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IntendedAction {
    /// Submit this command.
    Write(Bytes),
    /// Transfer leadership.
    Transfer,
    TakeSnapshot,
    ChangeMembers,
    ReadLog,
    SetLogLevels,
}

impl IntendedAction {
    /// The variants without a payload, ordered by wire tag starting at 1. `Write` has tag 0.
    const UNIT_VARIANTS: [IntendedAction; 5] = [
        IntendedAction::Transfer,
        IntendedAction::TakeSnapshot,
        IntendedAction::ChangeMembers,
        IntendedAction::ReadLog,
        IntendedAction::SetLogLevels,
    ];

    fn encode(&self, out: &mut impl PutBytes) {
        out.put_u8(
            IntendedAction::UNIT_VARIANTS
                .iter()
                .position(|action| action == self)
                .map_or(0, |position| position as u8 + 1),
        );
        if let IntendedAction::Write(command) = self {
            out.put_slice(command);
        }
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<IntendedAction, DecodeError> {
        match reader.u8("intent")? {
            0 => Ok(IntendedAction::Write(Bytes::copy_from_slice(reader.rest()))),
            tag => {
                let action = IntendedAction::UNIT_VARIANTS.get(usize::from(tag) - 1).cloned();
                action.ok_or_else(|| reader.invalid("intent", 1, u64::from(tag)))
            }
        }
    }
}

impl AdminRequest {
    /// Appends the encoding to `out`. docs/specs/wire-protocol.md describes it byte by byte.
    pub fn encode(&self, out: &mut impl PutBytes) {
        match self {
            AdminRequest::Events { from } => {
                out.put_u8(TAG_EVENTS);
                out.put_u64_le(*from);
            }
            AdminRequest::LogLevels { set } => {
                out.put_u8(TAG_LOG_LEVELS);
                out.put_bool(set.is_some());
                out.put_short_bytes(set.as_deref().unwrap_or_default().as_bytes());
            }
            AdminRequest::Archive => {
                out.put_u8(TAG_ARCHIVE);
                out.put_slice(&ARCHIVE_RESERVED);
            }
            AdminRequest::ArchiverReport(status) => {
                out.put_u8(TAG_ARCHIVER_REPORT);
                status.encode(out);
            }
            AdminRequest::PeerState => out.put_u8(TAG_PEER_STATE),
            AdminRequest::DataAge => out.put_u8(TAG_DATA_AGE),
            AdminRequest::Certificates { with_clients } => {
                out.put_u8(TAG_CERTIFICATES);
                out.put_bool(*with_clients);
            }
            AdminRequest::Bootstrap { is_dry_run } => {
                out.put_u8(TAG_BOOTSTRAP);
                out.put_bool(*is_dry_run);
            }
            AdminRequest::ClockOffsets => out.put_u8(TAG_CLOCK_OFFSETS),
            AdminRequest::Clients => out.put_u8(TAG_CLIENTS),
            AdminRequest::ObservedAddresses => out.put_u8(TAG_OBSERVED_ADDRESSES),
            AdminRequest::AnnounceGate(announcement) => {
                out.put_u8(TAG_ANNOUNCE_GATE);
                announcement.encode(out);
            }
            AdminRequest::CheckPermission(action) => {
                out.put_u8(TAG_CHECK_PERMISSION);
                action.encode(out);
            }
            AdminRequest::AuditReport(records) => {
                out.put_u8(TAG_AUDIT_REPORT);
                out.put_u8(records.len().min(MAX_AUDIT_RECORDS) as u8);
                records.iter().take(MAX_AUDIT_RECORDS).for_each(|record| record.encode(out));
            }
        }
    }

    /// Decodes the output of [`AdminRequest::encode`]. Trailing bytes are an error.
    pub fn decode(bytes: &[u8]) -> Result<AdminRequest, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let request = match reader.u8("request kind")? {
            TAG_EVENTS => AdminRequest::Events { from: reader.u64("first event")? },
            TAG_LOG_LEVELS => {
                let has_filter = reader.bool("whether to set levels")?;
                let filter = reader.short_text("log levels", MAX_FILTER_BYTES)?;
                AdminRequest::LogLevels { set: has_filter.then(|| filter.to_owned()) }
            }
            TAG_ARCHIVE => {
                let reserved = reader.take("reserved", ARCHIVE_RESERVED.len())?;
                if reserved != ARCHIVE_RESERVED {
                    return Err(reader.invalid("reserved", reserved.len(), reserved[0].into()));
                }
                AdminRequest::Archive
            }
            TAG_ARCHIVER_REPORT => {
                AdminRequest::ArchiverReport(ArchiverStatus::decode(&mut reader)?)
            }
            TAG_PEER_STATE => AdminRequest::PeerState,
            TAG_DATA_AGE => AdminRequest::DataAge,
            TAG_CERTIFICATES => {
                AdminRequest::Certificates { with_clients: reader.bool("whether to list clients")? }
            }
            TAG_BOOTSTRAP => AdminRequest::Bootstrap { is_dry_run: reader.bool("dry run")? },
            TAG_CLOCK_OFFSETS => AdminRequest::ClockOffsets,
            TAG_CLIENTS => AdminRequest::Clients,
            TAG_OBSERVED_ADDRESSES => AdminRequest::ObservedAddresses,
            TAG_ANNOUNCE_GATE => AdminRequest::AnnounceGate(GateAnnouncement::decode(&mut reader)?),
            TAG_CHECK_PERMISSION => {
                AdminRequest::CheckPermission(IntendedAction::decode(&mut reader)?)
            }
            TAG_AUDIT_REPORT => {
                let records =
                    (0..reader.u8("audit records")?).map(|_| AuditRecord::decode(&mut reader));
                AdminRequest::AuditReport(records.collect::<Result<_, _>>()?)
            }
            other => return Err(reader.invalid("request kind", 1, u64::from(other))),
        };
        reader.finish()?;
        Ok(request)
    }

    /// Whether the first byte of an encoded query marks it as an admin request.
    #[must_use]
    pub fn matches_tag(query: &[u8]) -> bool {
        query.first().is_some_and(|tag| *tag >= TAG_EVENTS)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_model::{AuditActor, AuditKind};

    use super::*;

    #[test]
    fn requests_round_trip_and_truncated_ones_are_rejected() {
        let log_levels =
            |set: Option<&str>| AdminRequest::LogLevels { set: set.map(str::to_owned) };
        let events = AdminRequest::Events { from: 7 };
        let actor = AuditActor {
            user: "ann".to_owned(),
            address: "[::1]:7".to_owned(),
            via: String::new(),
        };
        let record =
            AuditRecord { kind: AuditKind::Login, actor, reason: "no".to_owned(), count: 3 };
        let requests = IntendedAction::UNIT_VARIANTS.map(AdminRequest::CheckPermission).into_iter();
        let requests = requests.chain([AdminRequest::AuditReport(vec![record; 2]), events]);
        let announcement = AdminRequest::AnnounceGate(GateAnnouncement::default());
        let requests = requests.chain([AdminRequest::Archive, announcement]);
        let (age, last) = (Duration::from_secs(3), raft_model::Index(9));
        let status = ArchiverStatus {
            archiver: 5,
            last,
            age: Some(age),
            audit_age: age,
            is_broken: true,
            is_base_overdue: false,
        };
        let requests =
            requests.chain([AdminRequest::ArchiverReport(status), AdminRequest::PeerState]);
        let requests = requests
            .chain([AdminRequest::DataAge, AdminRequest::Certificates { with_clients: true }]);
        let requests = requests
            .chain([AdminRequest::Bootstrap { is_dry_run: true }, AdminRequest::ClockOffsets]);
        for request in requests.chain([None, Some("info,wire=debug"), Some("")].map(log_levels)) {
            let mut bytes = Vec::new();
            request.encode(&mut bytes);
            assert!(AdminRequest::matches_tag(&bytes));
            assert_eq!(AdminRequest::decode(&bytes), Ok(request));
            for length in 0..bytes.len() {
                assert!(AdminRequest::decode(&bytes[..length]).is_err(), "{length}");
            }
        }
    }
}
