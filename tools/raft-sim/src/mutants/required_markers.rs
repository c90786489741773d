//! The rare states that a simulation must reach before certain mutants (deliberate bugs) have any
//! effect.

/// Pairs of a mutant's patch name and the marker (coverage counter) of the node or disk state that
/// triggers the mutant. A seed that doesn't reach the marker can't kill it.
const REQUIRED_MARKERS: &[(&str, &str)] = &[
    ("C33-start-makes-no-reset", "begins its log anew at its start"),
    ("C34-transfer-jumps-to-the-newest", "sends a snapshot"),
    ("C36-log-does-not-wait-for-a-transfer", "sends a snapshot"),
    ("C38-failed-hand-over-never-ends", "hands leadership over"),
    ("C48-watch-begins-anew", "goes on with a watch that was cut off"),
    ("C53-end-of-a-session-deletes-keys-of-others", "serves a client that leads with a lease"),
    ("C54-batch-is-answered-before-its-commit", "executes a batch"),
    ("C55-batch-with-a-long-answer-runs-again", "executes a batch"),
    ("C56-execution-follows-entries-it-has-not-seen", "executes a batch"),
    ("C56-execution-outlives-its-leadership", "ends a job when it leads again"),
    ("C56-store-of-a-replaced-entry-is-adopted", "executes a batch"),
    ("C57-pop-is-missing-in-its-entry", "executes a batch"),
    ("C58-execution-ignores-uncommitted-entries", "executes a batch"),
    ("C59-push-wakes-nobody", "executes a batch"),
    ("C60-journal-survives-a-snapshot", "sends a snapshot"),
    ("C61-journal-ignores-a-plain-write", "executes a batch"),
    ("C62-undo-takes-the-last-change", "answers a read at an earlier revision"),
    ("C63-poll-is-ahead-of-recent-entries", "executes a batch"),
    ("C63-poll-is-ahead-of-the-journal", "executes a batch"),
    ("C64-previous-value-is-the-new-one", "tells a poll a previous value"),
    ("C65-expiry-follows-the-put-of-its-entry", "executes a batch"),
    ("C73-only-the-stored-log-counts", "replays its log slowly"),
    ("S18-half-done-work-is-tried-again", "NoSpace"),
    ("S19-replaced-entries-are-read-again", "replaces the end of its log"),
    ("S25-work-is-lost-on-a-full-disk", "NoSpace"),
    ("S27-directory-may-run-twice", "refuses a clone"),
    ("S29-what-a-member-had-is-not-compared", "refuses a node that has lost state"),
];

/// Returns the mutants that require a rare state, each with the marker of that state.
pub fn required_markers() -> impl Iterator<Item = (&'static str, &'static str)> {
    REQUIRED_MARKERS.iter().copied()
}

/// Returns the marker that this mutant requires, if any.
pub(super) fn required_marker(full_name: &str) -> Option<&'static str> {
    required_markers().find(|(name, _)| *name == full_name).map(|(_, marker)| marker)
}
