//! The rare states that a simulation must reach before certain mutants have any effect.

/// Pairs of a mutant's patch name and the marker (coverage counter) of the node or disk state that
/// triggers the mutant. A seed that doesn't reach the marker can't kill it.
const REQUIRED_MARKERS: &[(&str, &str)] = &[
    ("C33-skip-log-reset-on-startup", "begins its log anew at its start"),
    ("C34-switch-snapshot-mid-transfer", "sends a snapshot"),
    ("C36-compact-log-during-snapshot-transfer", "sends a snapshot"),
    ("C38-never-clear-failed-leadership-transfer", "hands leadership over"),
    ("C48-drop-watch-position-on-reconnect", "goes on with a watch that was cut off"),
    ("C53-delete-session-keys-by-name-prefix", "serves a client that leads with a lease"),
    ("C54-reply-to-batch-before-commit", "executes a batch"),
    ("C55-skip-deduplication-for-large-response", "executes a batch"),
    ("C56-allow-proposals-during-execution", "executes a batch"),
    ("C56-append-results-from-earlier-term", "ends a job when it leads again"),
    ("C56-adopt-prepared-store-of-replaced-entry", "executes a batch"),
    ("C57-omit-field-removal-from-effects", "executes a batch"),
    ("C58-execution-ignores-uncommitted-entries", "executes a batch"),
    ("C59-skip-waking-waiters-on-push", "executes a batch"),
    ("C60-keep-journal-after-snapshot-install", "sends a snapshot"),
    ("C61-omit-plain-write-from-journal", "executes a batch"),
    ("C62-undo-only-last-change", "answers a read at an earlier revision"),
    ("C63-poll-overstates-history-progress", "executes a batch"),
    ("C63-poll-overstates-journal-progress", "executes a batch"),
    ("C64-report-new-value-as-previous", "tells a poll a previous value"),
    ("C65-order-expiry-after-put", "executes a batch"),
    ("C73-ignore-apply-backlog-unless-huge", "replays its log slowly"),
    ("S16-skip-digest-check", "has old entries in the place of a torn write"),
    ("S16-take-old-entries-for-corruption", "has old entries in the place of a torn write"),
    ("S18-retry-partial-write-on-full-disk", "WriteFailed"),
    ("S19-merge-with-truncated-extent", "replaces the end of its log"),
    ("S25-drop-pending-retry-on-full-disk", "NoSpace"),
    ("S27-accept-duplicate-boot", "refuses a clone"),
    ("S29-skip-lost-state-detection", "learns that it has lost state"),
];

/// Returns the mutants that require a rare state, each with the marker of that state.
pub fn required_markers() -> impl Iterator<Item = (&'static str, &'static str)> {
    REQUIRED_MARKERS.iter().copied()
}

/// Returns the marker that this mutant requires, if any.
pub(super) fn required_marker(full_name: &str) -> Option<&'static str> {
    required_markers().find(|(name, _)| *name == full_name).map(|(_, marker)| marker)
}
