//! The distance and the bandwidth between two nodes. Turmoil's own latencies are those of a LAN.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// The number of bytes that arrive together.
const PACKET_BYTES: usize = 4 << 10;

/// The link that each connection between two nodes has for itself. The default adds nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Link {
    pub round_trip_ms: u64,
    /// The rate in each direction. `None`: no limit.
    pub megabits_per_second: Option<u64>,
}

/// The bytes that are on their way over a [`Link`], in one direction.
pub(crate) struct InFlight {
    link: Link,
    /// The packets with their times of arrival. An empty one ends the stream.
    packets: VecDeque<(Instant, io::Result<Vec<u8>>)>,
    has_ended: bool,
    /// The time at which the last packet has been sent completely.
    busy_until: Instant,
    arrival: Pin<Box<Sleep>>,
}

impl InFlight {
    pub(crate) fn new(link: Link) -> Self {
        let now = Instant::now();
        Self { link, packets: VecDeque::new(), has_ended: false, busy_until: now, arrival: Box::pin(sleep_until(now)) }
    }

    /// Takes in all that `source` has, and reads what has arrived.
    pub(crate) fn poll_read(
        &mut self,
        mut source: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut space = [0; PACKET_BYTES];
        while !self.has_ended {
            let mut packet = ReadBuf::new(&mut space);
            let Poll::Ready(result) = source.as_mut().poll_read(cx, &mut packet) else { break };
            self.send(result.map(|()| packet.filled().to_vec()));
        }
        let Some((arrives_at, packet)) = self.packets.front_mut() else {
            return if self.has_ended { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        if Instant::now() < *arrives_at {
            self.arrival.as_mut().reset(*arrives_at);
            ready!(self.arrival.as_mut().poll(cx));
        }
        let bytes = packet.as_mut().map_err(|error| io::Error::from(error.kind()))?;
        let count = bytes.len().min(buf.remaining());
        buf.put_slice(bytes.drain(..count).as_slice());
        if bytes.is_empty() {
            self.packets.pop_front();
        }
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, packet: io::Result<Vec<u8>>) {
        let bits = packet.as_ref().map_or(0, |bytes| 8 * bytes.len() as u64);
        let takes = Duration::from_micros(self.link.megabits_per_second.map_or(0, |rate| bits / rate));
        self.has_ended = bits == 0;
        self.busy_until = self.busy_until.max(Instant::now()) + takes;
        self.packets.push_back((self.busy_until + Duration::from_millis(self.link.round_trip_ms) / 2, packet));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bytes_arrive_after_half_a_round_trip_and_at_the_rate_of_the_link() {
        let mut in_flight = InFlight::new(Link { round_trip_ms: 100, megabits_per_second: Some(8) });
        let mut source = &[7; 200_000][..];
        let mut space = vec![0; 300_000];
        let mut received = ReadBuf::new(&mut space);
        let began = Instant::now();
        while received.filled().len() < 200_000 {
            std::future::poll_fn(|cx| in_flight.poll_read(Pin::new(&mut source), cx, &mut received)).await.unwrap();
        }
        assert_eq!((began.elapsed().as_millis(), received.filled()), (250, &[7; 200_000][..]));
    }
}
