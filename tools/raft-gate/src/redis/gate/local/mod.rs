//! The commands that the gate answers itself, perhaps after a query to the nodes. Only the slow log
//! has state of its own.

mod client;
mod config;
mod durability;
mod health;
mod info;
mod slow_log;
mod tracking;

pub(crate) use self::client::{handle_client_command, parse_name, set_reply_mode};
pub(crate) use self::config::{
    finish_config_get, finish_config_set, handle_config, mentions_notifications, start_config,
};
pub(crate) use self::durability::{defer_wait_if_probing, handle_wait, handle_waitaof};
pub(crate) use self::health::{handle_ping, hello_role, role_reply};
pub(crate) use self::info::{info_reply, render_metrics, render_sections, start_info};
pub(crate) use self::slow_log::{SlowLog, logs_all_commands};
pub(crate) use self::tracking::{handle_client_tracking, resume_tracking};
