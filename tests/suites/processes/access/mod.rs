//! Tests of users, permissions and audit events.

mod permissions;
mod privileges;
mod secrets;
