//! Serves a bounded number of connections, for listeners that anybody can reach.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::task::AbortHandle;

use highwater_env::{BoxedIo, Listener};

/// Pause after a connection could not be accepted, for example because the process is out of file descriptors. Without
/// it, the loop would keep a CPU busy.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until this future is dropped, and runs `serve` for each in a task of its own.
///
/// At most `connections_max` are open at a time: a new connection evicts the oldest one. So clients that
/// send nothing, or do not read their response, do not keep others waiting.
pub async fn serve_newest<F>(
    mut listener: Box<dyn Listener>,
    connections_max: usize,
    mut serve: impl FnMut(BoxedIo) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    // The oldest one is the first.
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let Ok(io) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= connections_max
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        open.push_back(tokio::spawn(serve(io)).abort_handle());
    }
}
