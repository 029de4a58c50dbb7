//! Reads records for the console, and lays them out.

pub mod dead_letters;
pub mod download;
pub mod layout;
pub mod quota;
pub mod read;
