//! Gives each dependency the same features in all builds of tests, so that it is compiled once. Has no code.
//!
//! Cargo chooses the features of a dependency from the packages that a command selects. If tokio has `test-util` in
//! the tests of one crate but not in those of another, then tokio and every crate above it are compiled twice. The
//! manifest of this crate enables each feature that only some tests would enable:
//!
//! - `cargo test -p CRATE` selects this crate with its feature `tests`, because it is a dev-dependency of every crate.
//! - `cargo build --workspace` selects it without that feature, so it adds nothing to the server.
//! - `cargo build`, `cargo run` and `cargo install` do not select it.
//!
//! `tests/features.rs` names the dependencies that are missing here.
