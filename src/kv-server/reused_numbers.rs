//! Tells a retry from a different write that has the same session and sequence number.

use raft_state::kv::{Action, Command, ExpiryPolicy, Operation, Transaction};

/// Whether `later` is certainly no retry of `first`. An executed entry has only a command's
/// effects, so it can't be compared.
pub(super) fn are_different_writes(first: &[u8], later: &[u8]) -> bool {
    let (Ok(first), Ok(later)) = (Command::decode(first), Command::decode(later)) else {
        return false;
    };
    match (first, later) {
        (Command::Change { operation: a, .. }, Command::Change { operation: b, .. }) => a != b,
        (Command::Transact { transaction: a, .. }, Command::Transact { transaction: b, .. }) => {
            !is_same_transaction(a, b)
        }
        _ => true,
    }
}

fn is_same_transaction(a: Transaction<'_>, b: Transaction<'_>) -> bool {
    let is_same_branch = |matched| {
        a.actions(matched).count() == b.actions(matched).count()
            && a.actions(matched).zip(b.actions(matched)).all(|pair| match pair {
                (Action::Nested(a), Action::Nested(b)) => is_same_transaction(a, b),
                (Action::Change(a), Action::Change(b)) => is_same_step(a, b) || is_same_step(b, a),
                (a, b) => a == b,
            })
    };
    a.conditions().eq(b.conditions()) && is_same_branch(true) && is_same_branch(false)
}

/// For each attempt of a `RAFT.ONCE` command, a gate turns a Unix time into the remaining TTL, or
/// into a deletion if that time has passed.
fn is_same_step(a: Operation<'_>, b: Operation<'_>) -> bool {
    use ExpiryPolicy::TimeToLive;
    use Operation::{Delete, PutFor, SetLifetime};
    match (a, b) {
        (
            PutFor { value, lifetime: TimeToLive(_), .. },
            PutFor { value: other_value, lifetime: TimeToLive(_), .. },
        ) => a.key() == b.key() && value == other_value,
        (
            SetLifetime { lifetime: TimeToLive(_), .. },
            SetLifetime { lifetime: TimeToLive(_), .. },
        )
        | (
            PutFor { lifetime: TimeToLive(_), .. } | SetLifetime { lifetime: TimeToLive(_), .. },
            Delete { .. },
        ) => a.key() == b.key(),
        _ => a == b,
    }
}
