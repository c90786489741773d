//! Tests that follow the README and the tutorials, as a new user would.

mod embedding_guide;
mod first_steps;
mod quick_start;
