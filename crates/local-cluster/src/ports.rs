//! Chooses free ports on the loopback interface, on which child processes then listen.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// The lowest port that is given out. All of them are below 32768, where Linux begins to take the ports of outgoing
/// connections. So no connection can take the port of a killed node before that node starts again.
const FIRST_PORT: u16 = 10_240;
/// The highest port that is given out.
const LAST_PORT: u16 = 32_000;

/// The next port to try; 0 before the first call. The first port is random, so that test programs that run at the same
/// time rarely try the same ones.
static NEXT_PORT: AtomicU16 = AtomicU16::new(0);

/// Returns whether nothing listens on `port` of the loopback interface.
pub fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// Returns a free port that is not in `taken`. A port is given out again only after all others were tried.
pub fn free_port(taken: &BTreeSet<u16>) -> std::io::Result<u16> {
    let span = LAST_PORT - FIRST_PORT;
    if NEXT_PORT.load(Ordering::Relaxed) == 0 {
        let start = FIRST_PORT + u16::try_from(rand::random::<u32>() % u32::from(span)).unwrap_or(0);
        // If another thread has set the first port meanwhile, that one is used.
        let _ = NEXT_PORT.compare_exchange(0, start, Ordering::Relaxed, Ordering::Relaxed);
    }
    for _ in 0..span {
        let port = NEXT_PORT
            .update(Ordering::Relaxed, Ordering::Relaxed, |port| if port >= LAST_PORT { FIRST_PORT } else { port + 1 });
        if !taken.contains(&port) && is_free(port) {
            return Ok(port);
        }
    }
    Err(std::io::Error::other(format!("no port from {FIRST_PORT} to {LAST_PORT} is free on 127.0.0.1")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_given_out_differ_and_are_free() {
        let mut taken = BTreeSet::new();
        for _ in 0..50 {
            let port = free_port(&taken).unwrap();
            assert!(is_free(port));
            assert!(taken.insert(port));
        }
    }
}
