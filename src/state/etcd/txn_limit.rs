//! The limit on the number of operations in an etcd transaction. The gate sends its `MaxTxnOps`
//! setting with each transaction, and the node clamps it to a fixed range.

use super::raw_protobuf::raw_fields;

/// The maximum number of comparisons in a transaction, and of operations in each of its branches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TxnLimit(u32);

/// The number of [submessages](TxnLimit::max_submessages) allowed per operation of the limit. In
/// JSON, a comparison is one object and an operation is two, in each of the two branches: 1 +
/// 2 + 2. The sixth is headroom for nested transactions.
const SUBMESSAGES_PER_OPERATION: usize = 6;

/// Every limit allows at least this many submessages, because nested transactions can reach this
/// number even within the default limit.
const MIN_SUBMESSAGE_LIMIT: usize = 16_384;

impl TxnLimit {
    /// etcd's default limit.
    pub const DEFAULT: TxnLimit = TxnLimit(128);

    /// The highest limit, regardless of what a gate requests. It bounds the memory used by a
    /// decoded request.
    pub const MAX: TxnLimit = TxnLimit(16_384);

    /// Creates a limit, clamped to the range that nodes support.
    #[must_use]
    pub fn new(max_operations: u64) -> TxnLimit {
        let max_operations = u32::try_from(max_operations).unwrap_or(u32::MAX);
        TxnLimit(max_operations.clamp(TxnLimit::DEFAULT.0, TxnLimit::MAX.0))
    }

    #[must_use]
    pub const fn max_operations(self) -> u32 {
        self.0
    }

    /// The maximum number of submessages in a request. The encoded length alone is too weak a bound
    /// on memory: an empty message takes two bytes on the wire, but hundreds once it is decoded.
    #[must_use]
    pub fn max_submessages(self) -> usize {
        MIN_SUBMESSAGE_LIMIT.max(self.0 as usize * SUBMESSAGES_PER_OPERATION)
    }

    /// Whether an encoded `TxnRequest` has few enough [submessages](Self::max_submessages) to be
    /// decoded. Doesn't check that it is well-formed.
    #[must_use]
    pub fn allows(self, txn: &[u8]) -> bool {
        // The field numbers of the two branches in a `TxnRequest`, and of a nested transaction in a `RequestOp`.
        const SUCCESS_TAG: u32 = 2;
        const FAILURE_TAG: u32 = 3;
        const NESTED_TXN_TAG: u32 = 4;
        let mut pending_txns = vec![txn];
        let mut submessage_count = 0;
        while let Some(txn) = pending_txns.pop() {
            for (tag, field) in raw_fields(txn) {
                submessage_count += 1;
                if matches!(tag, SUCCESS_TAG | FAILURE_TAG) {
                    let nested_txns = raw_fields(field).filter(|(tag, _)| *tag == NESTED_TXN_TAG);
                    for (_, nested) in nested_txns.take(self.max_submessages()) {
                        submessage_count += 1;
                        pending_txns.push(nested);
                    }
                }
                if submessage_count > self.max_submessages() {
                    return false;
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use raft_ops::config::GateConfig;

    use super::*;

    #[test]
    fn node_and_gate_accept_the_same_limits() {
        assert_eq!(GateConfig::default().max_txn_ops, u64::from(TxnLimit::DEFAULT.0));
        for requested in [0, 127, 128, 16_384, 16_385, u64::MAX] {
            let node_accepts = u64::from(TxnLimit::new(requested).max_operations()) == requested;
            let gate_accepts =
                GateConfig::default().set("MaxTxnOps", &requested.to_string()).is_ok();
            assert_eq!(node_accepts, gate_accepts, "{requested}");
        }
    }
}
