//! Tests with the data, programs and configuration of earlier versions.

mod locks;
mod python_config;
pub(crate) mod upgrade;
pub(crate) mod versions;
