//! Gives each dependency the same features in all development builds, so that it is compiled once. Has no code.
//!
//! Cargo chooses the features of a dependency from the packages that a command selects. If tokio has `test-util` in
//! `cargo test` but not in `cargo run`, then tokio and every crate above it are compiled twice. The manifest of this
//! crate enables each feature that only some commands would enable:
//!
//! - `cargo run` selects this crate, because it is a default member of the workspace.
//! - `cargo test -p CRATE` selects it, because it is a dev-dependency of every crate.
//! - The production build, `cargo build --release -p highwater-cli`, does not select it.
//!
//! `tests/features.rs` names the dependencies that are missing here.
