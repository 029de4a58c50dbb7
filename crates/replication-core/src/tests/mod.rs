//! Each test sends one event, and checks the exact effects.

mod follower;
mod joins;
mod leader;
mod proposals;
