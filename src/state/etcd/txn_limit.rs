//! How many operations a transaction may have. A gate sends its `MaxTxnOps` with each transaction, and the
//! node keeps that within fixed bounds.

use super::raw_protobuf::raw_fields;

/// The limit of a transaction's comparisons, and of the operations in each of its branches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TxnLimit(u32);

/// How many [parts](TxnLimit::max_submessages) a request may have for each operation of the limit. In JSON, a comparison is
/// one object, and an operation in each of the two branches is two: 1 + 2 + 2. One more is a reserve for nested
/// transactions.
const SUBMESSAGES_PER_OPERATION: usize = 6;

/// Every limit allows at least this many parts, because nested transactions can reach that number even within the
/// default limit.
const MIN_SUBMESSAGE_LIMIT: usize = 16_384;

impl TxnLimit {
    /// The default limit of etcd.
    pub const DEFAULT: TxnLimit = TxnLimit(128);

    /// The highest limit, whatever a gate asks for. It bounds the memory of a decoded request.
    pub const MAX: TxnLimit = TxnLimit(16_384);

    /// This limit, or the nearest one that nodes grant.
    #[must_use]
    pub fn new(operations: u64) -> TxnLimit {
        let operations = u32::try_from(operations).unwrap_or(u32::MAX);
        TxnLimit(operations.clamp(TxnLimit::DEFAULT.0, TxnLimit::MAX.0))
    }

    #[must_use]
    pub const fn max_operations(self) -> u32 {
        self.0
    }

    /// The most *parts*, that is nested messages, that a request may have. The request's length doesn't bound its
    /// memory well enough: an empty message takes two bytes on the wire, but hundreds once it is decoded.
    #[must_use]
    pub fn max_submessages(self) -> usize {
        MIN_SUBMESSAGE_LIMIT.max(self.0 as usize * SUBMESSAGES_PER_OPERATION)
    }

    /// Whether an encoded `TxnRequest` has few enough [parts](Self::max_submessages) to be decoded. Whether it is
    /// well-formed isn't checked.
    #[must_use]
    pub fn allows(self, txn: &[u8]) -> bool {
        // The field numbers of the two branches in a `TxnRequest`, and of a nested transaction in a `RequestOp`.
        const SUCCESS: u32 = 2;
        const FAILURE: u32 = 3;
        const REQUEST_TXN: u32 = 4;
        let mut transactions = vec![txn];
        let mut submessages = 0;
        while let Some(txn) = transactions.pop() {
            for (tag, field) in raw_fields(txn) {
                submessages += 1;
                if matches!(tag, SUCCESS | FAILURE) {
                    let nested = raw_fields(field).filter(|(tag, _)| *tag == REQUEST_TXN);
                    for (_, nested) in nested.take(self.max_submessages()) {
                        submessages += 1;
                        transactions.push(nested);
                    }
                }
                if submessages > self.max_submessages() {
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
