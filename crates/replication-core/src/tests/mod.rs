//! Each test sends one event, and checks the exact effects.

mod compacted;
mod follower;
mod inherited;
mod joins;
mod leader;
mod proposals;
