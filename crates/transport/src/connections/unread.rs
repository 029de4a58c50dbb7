//! Counts the request data that HTTP/2 has received on a connection, and that its streams have not read yet.
//!
//! HTTP/2 buffers whatever fits into its flow-control windows, and a window can't be taken back. So these bytes are
//! charged to the connection's user. A connection whose user has no room stops reading from its socket, until its
//! streams have read their data.
//!
//! The count can be too high, because HTTP/2 discards the data of a stream that has ended without telling anybody.
//! [`UnreadData::forget_discarded`] corrects it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use highwater_limits::{ByteShare, Charge};
use highwater_security::ShareOwner;
use parking_lot::Mutex;

use super::memory::ConnectionMemory;

/// The unread data of one connection. It is charged in steps of the connection's allowance, so a connection with less
/// than one step is always read.
#[derive(Default)]
pub struct UnreadData(Mutex<State>);

#[derive(Default)]
struct State {
    bytes: usize,
    step_bytes: usize,
    /// The charge for the whole steps of `bytes`. `None`: there is none.
    charge: Option<Charge<ShareOwner>>,
    /// The connection's task, while it does not read from its socket.
    paused: Option<Waker>,
    streams: BTreeMap<u64, Arc<StreamWaker>>,
}

impl State {
    fn lower_to(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.charge.take_if(|_| bytes < self.step_bytes);
        if let Some(charge) = &mut self.charge {
            charge.resize(bytes - bytes % self.step_bytes);
        } else if let Some(connection) = self.paused.take() {
            connection.wake();
        }
    }
}

impl UnreadData {
    /// Counts `bytes` of complete DATA frames. `window` is the most that the connection can have buffered.
    pub fn add(&self, bytes: usize, window: usize, step_bytes: usize, share: impl Fn() -> ByteShare<ShareOwner>) {
        let mut state = self.0.lock();
        let bytes = window.min(state.bytes + bytes);
        (state.bytes, state.step_bytes) = (bytes, step_bytes);
        if bytes >= step_bytes {
            state.charge.get_or_insert_with(|| share().charge(0)).resize(bytes - bytes % step_bytes);
        }
    }

    /// Returns whether any of the data counts against a user's share.
    pub fn is_charged(&self) -> bool {
        self.0.lock().charge.is_some()
    }

    /// Is ready if the connection may read from its socket. Otherwise its task is woken once its streams have read
    /// their data. It is not woken when other connections free memory, so it has to ask again after a while.
    pub fn poll_room(&self, cx: &Context<'_>, share: impl Fn() -> ByteShare<ShareOwner>) -> Poll<()> {
        let mut state = self.0.lock();
        let has_room = state.charge.is_none() || share().has_room(state.step_bytes);
        state.paused = (!has_room).then(|| cx.waker().clone());
        if has_room { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Sets the count to 0 if all streams wait for data. Call this only if no data has arrived for a while, because a
    /// new stream is not known here immediately.
    pub fn forget_discarded(&self) {
        let mut state = self.0.lock();
        if state.streams.values().all(|stream| stream.has_read_all.load(SeqCst)) {
            state.lower_to(0);
        }
    }
}

/// Notes that HTTP/2 has data for a stream, and wakes its task. That task may have stopped reading meanwhile.
#[derive(Default)]
struct StreamWaker {
    has_read_all: AtomicBool,
    task: AtomicWaker,
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.has_read_all.store(false, SeqCst);
        self.task.wake();
    }
}

/// Subtracts what one stream reads from the unread data of its connection.
pub struct StreamReader {
    memory: Arc<ConnectionMemory>,
    number: u64,
    waker: Arc<StreamWaker>,
}

impl StreamReader {
    pub fn new(memory: Arc<ConnectionMemory>) -> Self {
        let waker = Arc::<StreamWaker>::default();
        let mut state = memory.unread.0.lock();
        let number = state.streams.last_key_value().map_or(0, |(last, _)| last + 1);
        state.streams.insert(number, Arc::clone(&waker));
        drop(state);
        Self { memory, number, waker }
    }

    /// Calls `poll`, which takes the stream's next frame. `data_bytes` returns `None` for a result without data.
    pub fn poll<T>(
        &self,
        cx: &Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> T,
        data_bytes: impl FnOnce(&T) -> Option<usize>,
    ) -> T {
        self.waker.task.register(cx.waker());
        // This comes first, so that it can't overwrite a wake-up.
        self.waker.has_read_all.store(true, SeqCst);
        let result = poll(&mut Context::from_waker(&Arc::clone(&self.waker).into()));
        if let Some(bytes) = data_bytes(&result) {
            self.waker.has_read_all.store(false, SeqCst);
            let mut state = self.memory.unread.0.lock();
            let left = state.bytes.saturating_sub(bytes);
            state.lower_to(left);
        }
        result
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        self.memory.unread.0.lock().streams.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_forgotten_only_while_no_stream_can_have_any() {
        let memory = ConnectionMemory::unlimited();
        let (unread, cx) = (&memory.unread, Context::from_waker(Waker::noop()));
        let is_forgotten = || {
            unread.add(100, usize::MAX, 100, || memory.budgets.unread.share(memory.owner(None)));
            unread.forget_discarded();
            !unread.is_charged()
        };
        let stream = StreamReader::new(Arc::clone(&memory));
        assert!(!is_forgotten(), "the stream has never read");
        let waker = stream.poll(&cx, |cx| cx.waker().clone(), |_| None);
        assert!(is_forgotten());
        waker.wake();
        assert!(!is_forgotten(), "the stream was told of data");
        stream.poll(&cx, |_| (), |()| Some(1));
        assert!(!is_forgotten(), "the stream has not asked for more");
        drop(stream);
        assert!(is_forgotten());
    }
}
