//! The lowest feature level at which a cluster runs. The data of lower levels still opens.

/// The level of release 0.13. Nodes and gates work only with nodes that support it, and a leader
/// that finds a lower level raises it before it takes a write.
pub const MIN_FEATURE_LEVEL: u32 = 13;

/// What to do with a cluster below [`MIN_FEATURE_LEVEL`].
pub const UPGRADE_ADVICE: &str = "A cluster below feature level 13 can't be upgraded node by node \
                                  to this release. Either upgrade it to 0.13 first, without \
                                  MaxFeatureLevel, or stop all nodes, and start them with this \
                                  release";
