//! Reads requests from a connection.
//!
//! **Invariant**: memory for a frame is allocated as its bytes arrive, whatever length it states (T47). The buffer
//! grows step by step, and each step is reserved in the broker's budget for produce requests first. A step is no larger
//! than the part that has arrived, or than the frame before this one. Example: a frame states a length of 100 MiB.
//!
//! 1. After its first 4 bytes, the buffer has room for another 32 KiB ([`STEP_BYTES_MIN`]).
//! 2. Once 1 MiB has arrived, there is room for 2 MiB. Later steps are at most 4 MiB ([`STEP_BYTES_MAX`]).
//! 3. If the frame before it had 1 MiB, the first step is 1 MiB. So a producer of large requests has each of them read
//!    into one buffer of the right size, and nothing is moved.
//!
//! **No deadlock**: connections that all have received half a request could wait for each other's memory. One of them
//! at a time may therefore exceed the budget, up to the end of its frame.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use highwater_security::ShareOwner;
use highwater_transport::{Budget, RequestShare};
use kafka_protocol::protocol::StrBytes;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

use crate::layout::{LayoutError, tagged_fields_len};

/// The smallest step by which the buffer grows. Frames up to this size are not reserved in the budget until they are
/// complete.
const STEP_BYTES_MIN: usize = 32 << 10;
/// The largest step by which the buffer grows.
const STEP_BYTES_MAX: usize = 4 << 20;
/// Bytes per second at which a frame has to arrive while other requests wait for memory.
const PACE_BYTES_PER_SECOND: usize = 64 << 10;
/// The pace of a frame is measured over at least this time.
const PACE_INTERVAL: Duration = Duration::from_secs(5);
/// Size of the length that each frame begins with.
const LENGTH_BYTES: usize = 4;
/// Size of the fields that every request header begins with: API key, version and correlation id.
const FIXED_HEADER_BYTES: usize = 8;

/// Why no further request can be read from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the length of a request is {stated} bytes; at least {FIXED_HEADER_BYTES} and at most {max} are allowed")]
    Length { stated: i32, max: usize },
    #[error("the connection ended within a request")]
    Truncated,
}

/// A request as it was received: the fixed part of its header is decoded, the rest is not.
pub(crate) struct Frame {
    pub api_key: i16,
    pub version: i16,
    pub correlation_id: i32,
    /// The rest of the header, beginning with the client id, and the body.
    pub rest: Bytes,
    pub share: BudgetShare,
}

/// The part of the broker's budget for produce requests that a request takes. It is given back on drop.
#[derive(Debug, Default)]
pub(crate) struct BudgetShare {
    pub held: RequestShare,
    /// When the request began to queue: when it was complete, or earlier if it had to wait for the memory budget.
    pub queued_since: Option<Instant>,
}

/// The rest of a request's header, and the request's body.
pub(crate) struct RequestHeader {
    /// A copy, so that it does not keep the memory of the frame alive.
    pub client_id: Option<StrBytes>,
    pub body: Bytes,
}

impl Frame {
    /// Parses a frame without its length. Returns `None` if it is too short.
    pub(crate) fn parse(mut frame: Bytes, share: BudgetShare) -> Option<Self> {
        let api_key = frame.try_get_i16().ok()?;
        let version = frame.try_get_i16().ok()?;
        let correlation_id = frame.try_get_i32().ok()?;
        Some(Self { api_key, version, correlation_id, rest: frame, share })
    }

    /// Returns the whole frame without its length, for a client that has sent something else than a request.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = [self.api_key.to_be_bytes(), self.version.to_be_bytes()].concat();
        bytes.extend(self.correlation_id.to_be_bytes());
        bytes.extend(&self.rest);
        bytes
    }
}

impl RequestHeader {
    /// Parses [`Frame::rest`].
    pub(crate) fn parse(mut rest: Bytes, is_flexible: bool) -> Result<Self, LayoutError> {
        let stated = rest.try_get_i16().map_err(|_| LayoutError::Truncated)?;
        let client_id = match stated {
            -1 => None,
            length => {
                let length = usize::try_from(length).map_err(|_| LayoutError::Length(length.into()))?;
                if length > rest.len() {
                    return Err(LayoutError::Truncated);
                }
                StrBytes::from_utf8(Bytes::copy_from_slice(&rest.split_to(length))).ok()
            }
        };
        if is_flexible {
            // No tagged field of a request header is defined yet.
            rest.advance(tagged_fields_len(&rest)?);
        }
        Ok(Self { client_id, body: rest })
    }
}

/// Called each time a frame has to wait for the broker's budget.
type OnWait = Box<dyn Fn() + Send>;

/// Reads frames from a connection.
pub(crate) struct FrameReader<R> {
    io: R,
    budget: Budget,
    /// The user whose share of the budget the frames take.
    user: ShareOwner,
    on_wait: OnWait,
    frame_bytes_max: usize,
    /// The received part of the current frame, and whatever was received behind it.
    buffer: BytesMut,
    /// The budget's permits for the current frame.
    share: BudgetShare,
    /// Resolves when the budget grants the current frame more bytes.
    pending_grant: Option<BoxFuture<'static, RequestShare>>,
    /// Length of the frame before the current one.
    previous_length: usize,
    /// The time at which bytes last arrived. After a wait for the budget, the time at which that ended.
    last_progress: Instant,
    /// When the current frame's transfer rate was last checked, and how many bytes had arrived by then.
    pace_checked: (Instant, usize),
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(io: R, budget: Budget, frame_bytes_max: usize, on_wait: OnWait) -> Self {
        Self {
            io,
            budget,
            user: ShareOwner::Address(None),
            on_wait,
            frame_bytes_max,
            buffer: BytesMut::new(),
            share: BudgetShare::default(),
            pending_grant: None,
            previous_length: 0,
            last_progress: Instant::now(),
            pace_checked: (Instant::now(), 0),
        }
    }

    /// Charges further bytes to the share of `user`.
    pub(crate) fn set_user(&mut self, user: ShareOwner) {
        self.user = user;
    }

    /// Changes the length that a frame may have.
    pub(crate) fn set_frame_bytes_max(&mut self, max: usize) {
        self.frame_bytes_max = max;
    }

    /// Returns the time at which bytes last arrived, and whether the client has yet to send the rest of a frame. The
    /// second is false while the frame waits for the budget, because that is not the client's fault.
    pub(crate) fn silent_since(&self) -> (Instant, bool) {
        (self.last_progress, !self.buffer.is_empty() && self.pending_grant.is_none())
    }

    /// Returns whether the current frame waits for the broker's budget.
    pub(crate) fn waits_for_memory(&self) -> bool {
        self.pending_grant.is_some()
    }

    /// Returns whether the current frame holds memory that other requests wait for, and arrives too slowly to keep it.
    /// Each call measures the pace since the one before, if that was at least [`PACE_INTERVAL`] ago.
    pub(crate) fn blocks_others(&mut self) -> bool {
        let arrived = self.buffer.len();
        let (since, arrived_before) = self.pace_checked;
        let elapsed = since.elapsed();
        if elapsed < PACE_INTERVAL || self.pending_grant.is_some() {
            return false;
        }
        self.pace_checked = (Instant::now(), arrived);
        let seconds = usize::try_from(elapsed.as_secs()).unwrap_or(usize::MAX / PACE_BYTES_PER_SECOND);
        let is_slow = arrived.saturating_sub(arrived_before) < PACE_BYTES_PER_SECOND * seconds;
        self.share.held.bytes() > 0 && is_slow && self.budget.is_needed_from(&self.user)
    }

    /// Reads the next request. Returns `None` if the connection has ended between two requests. Cancel safe: if the
    /// future is dropped, nothing is lost.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            let wanted = match self.frame_length()? {
                None => LENGTH_BYTES,
                Some(length) => {
                    let whole = LENGTH_BYTES + length;
                    let arrived = self.buffer.len();
                    if arrived >= whole {
                        self.reserve(length, true).await;
                        let frame = self.take_frame(length);
                        return Ok(Some(frame.ok_or(FrameError::Truncated)?));
                    }
                    let target = buffer_target(whole, arrived, self.previous_length);
                    if whole > STEP_BYTES_MIN {
                        self.reserve(target, false).await;
                    }
                    target
                }
            };
            let arrived = self.buffer.len();
            let step = wanted.max(arrived + STEP_BYTES_MIN) - arrived;
            self.buffer.reserve(step);
            // The buffer may have more room than the budget has granted.
            if self.io.read_buf(&mut (&mut self.buffer).limit(step)).await? == 0 {
                return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Truncated) };
            }
            self.last_progress = Instant::now();
            if arrived == 0 {
                self.pace_checked = (self.last_progress, 0);
            }
        }
    }

    /// Returns the length of the current frame. Returns `None` if it has not arrived yet.
    fn frame_length(&self) -> Result<Option<usize>, FrameError> {
        let Some(head) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let stated = i32::from_be_bytes(*head);
        let allowed = FIXED_HEADER_BYTES..=self.frame_bytes_max;
        let length = usize::try_from(stated).ok().filter(|length| allowed.contains(length));
        length.map(Some).ok_or(FrameError::Length { stated, max: self.frame_bytes_max })
    }

    /// Waits until the budget grants the current frame `bytes` in total. What a complete frame still needs is not
    /// charged to its user, so small requests do not pay for that.
    async fn reserve(&mut self, bytes: usize, is_complete: bool) {
        if self.share.held.covers(bytes) {
            return;
        }
        let reserved = self.share.held.bytes();
        let user = (!is_complete).then_some(&self.user);
        let at_once = if self.pending_grant.is_none() { self.budget.try_grow(user, reserved, bytes) } else { None };
        let grant = match at_once {
            Some(growth) => growth,
            None => {
                let budget = self.budget.clone();
                let on_wait = &self.on_wait;
                self.share.queued_since.get_or_insert_with(Instant::now);
                let pending = self.pending_grant.get_or_insert_with(|| {
                    on_wait();
                    let user = user.cloned();
                    Box::pin(async move { budget.wait_for_grant(user.as_ref(), reserved, bytes).await })
                });
                let grant = pending.await;
                self.pending_grant = None;
                self.last_progress = Instant::now();
                self.pace_checked = (self.last_progress, self.buffer.len());
                grant
            }
        };
        self.share.held.add(grant);
    }

    /// Takes a complete frame out of the buffer.
    fn take_frame(&mut self, length: usize) -> Option<Frame> {
        self.buffer.advance(LENGTH_BYTES);
        let frame = self.buffer.split_to(length).freeze();
        if length > STEP_BYTES_MIN {
            // A large frame keeps the memory of the buffer for itself. The next frame gets a new buffer.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        self.previous_length = length;
        self.share.held.complete();
        let now = Instant::now();
        self.pace_checked = (now, 0);
        self.share.queued_since.get_or_insert(now);
        Frame::parse(frame, std::mem::take(&mut self.share))
    }
}

/// Returns the size to which the buffer may grow for a frame of `whole` bytes, of which `arrived` are there. See the
/// module.
fn buffer_target(whole: usize, arrived: usize, previous_length: usize) -> usize {
    whole.min(arrived + arrived.max(previous_length).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX))
}

/// Reads all frames as a connection does, for tests. Returns the complete ones, each without its length, and whether
/// the connection ended between two frames.
pub async fn read_frames(io: impl AsyncRead + Unpin, frame_bytes_max: usize) -> (Vec<Bytes>, bool) {
    let mut reader = FrameReader::new(io, Budget::new(frame_bytes_max), frame_bytes_max, Box::new(|| {}));
    let mut frames = Vec::new();
    loop {
        match reader.next().await {
            Ok(Some(frame)) => {
                let mut whole = BytesMut::with_capacity(FIXED_HEADER_BYTES + frame.rest.len());
                whole.put_i16(frame.api_key);
                whole.put_i16(frame.version);
                whole.put_i32(frame.correlation_id);
                whole.put_slice(&frame.rest);
                frames.push(whole.freeze());
            }
            Ok(None) => return (frames, true),
            Err(_) => return (frames, false),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    const BUDGET: usize = 1 << 20;

    fn reader(io: tokio::io::DuplexStream, budget: &Budget) -> FrameReader<tokio::io::DuplexStream> {
        FrameReader::new(io, budget.clone(), 16 << 20, Box::new(|| {}))
    }

    fn frame(length: usize) -> Vec<u8> {
        [&(length as u32).to_be_bytes()[..], &vec![1; length]].concat()
    }

    #[tokio::test(start_paused = true)]
    async fn half_received_requests_that_fill_the_budget_are_completed_one_by_one() {
        let budget = Budget::new(BUDGET);
        // Half of each frame is received before the rest of any of them is sent.
        let whole = frame(BUDGET * 9 / 10);
        let (first, rest) = whole.split_at(whole.len() / 2);
        let mut readings = Vec::new();
        let mut writers = Vec::new();
        for _ in 0..4 {
            let (mut ours, theirs) = duplex(4 << 20);
            ours.write_all(first).await.unwrap();
            writers.push(ours);
            let mut reader = reader(theirs, &budget);
            readings.push(tokio::spawn(async move { reader.next().await.unwrap().unwrap().rest.len() }));
        }
        tokio::task::yield_now().await;
        for writer in &mut writers {
            writer.write_all(rest).await.unwrap();
        }
        for reading in readings {
            // The clock is paused, so it advances only when no task can make progress.
            let length =
                tokio::time::timeout(Duration::from_secs(1), reading).await.expect("no frame waits forever").unwrap();
            assert_eq!(length, whole.len() - LENGTH_BYTES - FIXED_HEADER_BYTES);
        }
        assert_eq!(budget.used(), 0, "the whole budget is given back");
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_larger_than_the_budget_is_read() {
        let budget = Budget::new(BUDGET);
        let (mut ours, theirs) = duplex(8 << 20);
        ours.write_all(&frame(3 * BUDGET)).await.unwrap();
        let mut reader = reader(theirs, &budget);
        let read = tokio::time::timeout(Duration::from_secs(1), reader.next()).await.expect("the frame does not wait");
        assert_eq!(read.unwrap().unwrap().rest.len(), 3 * BUDGET - FIXED_HEADER_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn the_start_of_the_next_frame_does_not_keep_a_large_frame_in_memory() {
        let (mut ours, theirs) = duplex(8 << 20);
        ours.write_all(&frame(900_000).repeat(3)).await.unwrap();
        let mut reader = reader(theirs, &Budget::new(BUDGET));
        for _ in 0..3 {
            let rest = reader.next().await.unwrap().unwrap().rest;
            assert_eq!(rest.len(), 900_000 - FIXED_HEADER_BYTES);
            assert!(rest.is_unique() && reader.buffer.capacity() <= STEP_BYTES_MIN);
        }
    }

    /// Returns `count` connections. Each has received `sent` bytes of a frame twice that size.
    async fn half_received(
        budget: &Budget,
        count: usize,
        sent: usize,
    ) -> Vec<(tokio::io::DuplexStream, FrameReader<tokio::io::DuplexStream>)> {
        let mut all = Vec::new();
        for _ in 0..count {
            let (mut ours, theirs) = duplex(8 << 20);
            ours.write_all(&frame(2 * sent)[..sent]).await.unwrap();
            let mut reader = reader(theirs, budget);
            let next = tokio::time::timeout(Duration::from_millis(1), reader.next()).await;
            assert!(next.is_err(), "the rest of the frame was not sent");
            all.push((ours, reader));
        }
        all
    }

    #[tokio::test(start_paused = true)]
    async fn large_slow_requests_leave_memory_for_ordinary_ones() {
        let budget = Budget::new(16 * BUDGET);
        let _slow = half_received(&budget, 3, 4 << 20).await;
        let (mut ours, theirs) = duplex(4 << 20);
        ours.write_all(&frame(BUDGET / 2)).await.unwrap();
        let mut reader = reader(theirs, &budget);
        let read = tokio::time::timeout(Duration::from_secs(1), reader.next())
            .await
            .expect("the budget has memory for an ordinary frame");
        assert_eq!(read.unwrap().unwrap().rest.len(), BUDGET / 2 - FIXED_HEADER_BYTES);
    }

    /// Returns whether another user than that of [`reader`] can send small, ordinary and large frames without waiting.
    async fn another_user_can_send(budget: &Budget) -> bool {
        let (mut ours, theirs) = duplex(8 << 20);
        let mut reader = reader(theirs, budget);
        reader.set_user(ShareOwner::User(highwater_security::Principal::user("bob")));
        for length in [100, BUDGET / 2, 3 * BUDGET] {
            ours.write_all(&frame(length)).await.unwrap();
            if tokio::time::timeout(Duration::from_secs(1), reader.next()).await.is_err() {
                return false;
            }
        }
        true
    }

    #[tokio::test(start_paused = true)]
    async fn the_incomplete_frames_of_one_user_leave_memory_for_other_users() {
        let budget = Budget::new(32 * BUDGET);
        let _large = half_received(&budget, 8, 6 * BUDGET).await;
        let _ordinary = half_received(&budget, 64, BUDGET / 2).await;
        assert!(another_user_can_send(&budget).await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_complete_frames_of_one_user_leave_memory_for_other_users() {
        let budget = Budget::new(32 * BUDGET);
        let mut unanswered = Vec::new();
        for _ in 0..64 {
            let (mut ours, theirs) = duplex(4 << 20);
            ours.write_all(&frame(BUDGET)).await.unwrap();
            let mut reader = reader(theirs, &budget);
            unanswered.extend(tokio::time::timeout(Duration::from_millis(1), reader.next()).await);
        }
        assert!(another_user_can_send(&budget).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_frame_blocks_others_only_while_they_wait_for_memory() {
        let budget = Budget::new(4 * BUDGET);
        let mut slow = half_received(&budget, 16, BUDGET / 2).await;
        let has_memory = |reader: &FrameReader<_>| reader.pending_grant.is_none();
        assert!(slow.iter().any(|(_, reader)| has_memory(reader)), "the budget is enough for some frames");
        assert!(slow.iter().any(|(_, reader)| !has_memory(reader)), "the budget is not enough for all frames");
        tokio::time::advance(PACE_INTERVAL).await;
        // Half of each frame arrived in the first interval, so the pace is only measured from here on.
        slow.iter_mut().for_each(|(_, reader)| _ = reader.blocks_others());
        tokio::time::advance(PACE_INTERVAL).await;
        for (_, reader) in &mut slow {
            assert_eq!(reader.blocks_others(), has_memory(reader));
        }
        // Drops the connections that wait for memory. Now the others block nobody.
        slow.retain(|(_, reader)| has_memory(reader));
        tokio::time::advance(PACE_INTERVAL).await;
        assert!(slow.iter_mut().all(|(_, reader)| !reader.blocks_others()));
    }

    #[test]
    fn the_buffer_grows_with_the_bytes_received_and_not_to_the_stated_length() {
        let stated = 100 << 20;
        assert_eq!(buffer_target(stated, 4, 0), 4 + STEP_BYTES_MIN);
        assert_eq!(buffer_target(stated, 1 << 20, 0), 2 << 20);
        assert_eq!(buffer_target(stated, 4, 1 << 20), 4 + (1 << 20), "the first step is as large as the frame before");
        assert_eq!(buffer_target(stated, 4, stated), 4 + STEP_BYTES_MAX);
        assert_eq!(buffer_target(1_000, 4, stated), 1_000);
    }
}
