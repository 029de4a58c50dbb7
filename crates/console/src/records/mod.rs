//! Reads records for the console, and lays them out.

pub mod layout;
pub mod quota;
pub mod read;
