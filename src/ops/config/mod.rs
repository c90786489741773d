//! Loads and validates raft.ini, with overrides from flags and the environment.

mod check;
mod diagnostics;
mod disk_need;
mod effective;
mod gate;
mod ini;
mod keys;
mod links;
mod literal;
mod load;
mod names;
mod node_list;
mod overrides;
mod reference;
mod report;
mod settings;
mod suggest;
mod table;
mod tls;
mod unknown;
mod values;

pub use diagnostics::{Diagnostic, Diagnostics, Place, Severity};
pub use disk_need::disk_need;
pub use gate::Gate;
pub use ini::without_byte_order_mark;
pub use load::NO_FILE;
pub use load::USUAL_FILES;
pub use load::{Loaded, load, parse, usual_file};
pub use names::Names;
pub use overrides::NODES_VARIABLE;
pub use overrides::Overrides;
pub use reference::reference;
pub use settings::AUTO_LOG_RATIO;
pub use settings::{
    Address, Client, Cluster, Config, Listen, Node, Role, Snapshot, Storage, StorageClass,
    SyncPolicy,
};
pub use table::MaxArchiveAge;
pub use table::default_max_script_time;
pub use tls::{Tls, TlsMode};
pub use values::{parse_duration, parse_size};

#[cfg(test)]
mod tests;

/// The name of a cluster whose raft.ini gives none.
pub const DEFAULT_NAME: &str = "raft";
