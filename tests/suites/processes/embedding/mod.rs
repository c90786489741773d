//! Tests of programs that embed a node with their own state machine.

mod custom_machine;
mod sqlite;
