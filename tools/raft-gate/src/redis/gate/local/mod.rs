//! The commands that the gate answers itself, perhaps after a query to the nodes. Only the slow log
//! has state of its own.

mod client;
mod config;
mod durability;
mod health;
mod info;
mod slow_log;
mod tracking;

pub(crate) use self::client::{parse_name, set_reply_mode};
pub(crate) use self::config::{finish_config_get, finish_config_set, mentions_notifications};
pub(crate) use self::durability::{defer_wait_if_probing, handle_wait, handle_waitaof};
pub(crate) use self::health::{handle_ping, hello_role, role_reply};
pub(crate) use self::info::{render_metrics, render_sections};
pub(crate) use self::slow_log::{SlowLog, logs_all_commands};
use super::caches::Caches;
use super::clients::Clients;
use super::environment::Environment;
use super::outbox::Outboxes;
use super::registry::Registries;

/// The components that local commands use.
pub(super) struct LocalContext<'a> {
    pub(super) clients: &'a mut Clients,
    pub(super) registries: &'a mut Registries,
    pub(super) outboxes: &'a mut Outboxes,
    pub(super) caches: &'a mut Caches,
    pub(super) env: &'a mut Environment,
}
