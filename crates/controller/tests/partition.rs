//! Tests controllers that are cut off from each other (T20).

#![allow(clippy::unwrap_used)]

mod common;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use common::{DEADLINE, Quorum, eventually};
use highwater_env::{BoxedIo, Env, Listener, ListenerRole, Net, TcpNet};
use highwater_metadata::AdminCommand;
use highwater_proto::v1;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// The network of one node, which a test can cut. Open connections then break at the next use, and no new ones
/// are made.
#[derive(Clone, Default)]
struct Cuttable(Arc<AtomicBool>);

impl Cuttable {
    fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::SeqCst) { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }
}

struct CuttableIo(BoxedIo, Cuttable);

impl AsyncRead for CuttableIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.1.check()?;
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for CuttableIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.1.check()?;
        Pin::new(&mut self.0).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.1.check()?;
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

struct CuttableListener(Box<dyn Listener>, Cuttable);

#[async_trait]
impl Listener for CuttableListener {
    fn port(&self) -> u16 {
        self.0.port()
    }
    async fn accept(&mut self) -> io::Result<BoxedIo> {
        let io = self.0.accept().await?;
        self.1.check()?;
        Ok(BoxedIo::new(CuttableIo(io, self.1.clone())))
    }
}

#[async_trait]
impl Net for Cuttable {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(CuttableListener(TcpNet.bind(role, host, port).await?, self.clone())))
    }
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        self.check()?;
        Ok(BoxedIo::new(CuttableIo(TcpNet.connect(host, port).await?, self.clone())))
    }
}

/// A network that delays each response by more than a heartbeat interval.
struct Distant;

#[async_trait]
impl Net for Distant {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        TcpNet.bind(role, host, port).await
    }
    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let (mut from_server, mut to_server) = tokio::io::split(TcpNet.connect(host, port).await?);
        let (client, proxy) = tokio::io::duplex(1 << 16);
        let (mut from_client, mut to_client) = tokio::io::split(proxy);
        tokio::spawn(async move {
            tokio::io::copy(&mut from_client, &mut to_server).await?;
            to_server.shutdown().await
        });
        tokio::spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let length @ 1.. = from_server.read(&mut buffer).await? {
                tokio::time::sleep(Duration::from_millis(55)).await;
                to_client.write_all(&buffer[..length]).await?;
            }
            to_client.shutdown().await
        });
        Ok(BoxedIo::new(client))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_becomes_active_although_each_call_takes_longer_than_a_heartbeat() {
    let quorum = Quorum::start_with(3, |_| {}, |_| Env { net: Arc::new(Distant), ..Env::real() }).await;
    quorum.settled().await;
}

async fn start() -> (Quorum, Vec<Cuttable>) {
    let nets: Vec<Cuttable> = (0..3).map(|_| Cuttable::default()).collect();
    let env = |id: u64| Env { net: Arc::new(nets[id as usize - 1].clone()), ..Env::real() };
    let quorum = Quorum::start_with(3, |_| {}, env).await;
    quorum.settled().await;
    (quorum, nets)
}

/// Waits for an active controller and returns its Raft term.
async fn current_term(quorum: &Quorum) -> u64 {
    let active = quorum.active().await;
    quorum.running[&active].raft_position().term
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_active_controller_that_is_cut_off_steps_aside_and_does_not_replace_its_successor() {
    let (quorum, nets) = start().await;
    let old = quorum.active().await;
    nets[old as usize - 1].0.store(true, Ordering::SeqCst);
    let aside = quorum.running[&old].wait_active(false);
    assert!(tokio::time::timeout(DEADLINE, aside).await.expect("steps aside"));
    let new = eventually("another active controller", || async {
        quorum.running.iter().find(|(id, handle)| **id != old && handle.is_active()).map(|(id, _)| *id)
    })
    .await;
    let term = quorum.running[&new].raft_position().term;
    nets[old as usize - 1].0.store(false, Ordering::SeqCst);
    quorum.settled().await;
    assert_eq!(current_term(&quorum).await, term, "the one that came back deposed nobody");
    assert!(quorum.running[&new].is_active());
    let error = quorum.execute(old, &common::create_topic("t", 1)).await.unwrap_err();
    assert_eq!(error.code(), v1::ErrorCode::NotController, "{error:?}");
}

/// Another controller may have decided otherwise meanwhile, and brokers act on rejections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_active_controller_without_a_quorum_does_not_reject_commands_by_old_metadata() {
    let (quorum, nets) = start().await;
    let active = quorum.active().await;
    let delete = AdminCommand::DeleteTopic { name: "none".to_owned() };
    let error = quorum.execute(active, &delete).await.unwrap_err();
    assert_eq!(error.code(), v1::ErrorCode::UnknownTopic);
    nets.iter().zip(1..).filter(|(_, id)| *id != active).for_each(|(net, _)| net.0.store(true, Ordering::SeqCst));
    let error = quorum.execute(active, &delete).await.unwrap_err();
    assert!(error.retriable && error.code() != v1::ErrorCode::UnknownTopic, "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_controller_that_was_cut_off_causes_no_election_when_it_returns() {
    let (quorum, nets) = start().await;
    let active = quorum.active().await;
    let cut = (1..=3).find(|id| *id != active).unwrap();
    let term = current_term(&quorum).await;
    nets[cut as usize - 1].0.store(true, Ordering::SeqCst);
    // This is long enough for several election timeouts. Without pre-vote, the controller would have begun
    // several terms by now.
    let deposed = tokio::time::timeout(Duration::from_secs(2), quorum.running[&active].wait_active(false)).await;
    assert!(deposed.is_err(), "two of three go on");
    assert_eq!(quorum.running[&cut].raft_position().term, term, "nobody begins a term alone");
    nets[cut as usize - 1].0.store(false, Ordering::SeqCst);
    let deposed = tokio::time::timeout(Duration::from_secs(1), quorum.running[&active].wait_active(false)).await;
    assert!(deposed.is_err(), "the active controller stays");
    assert_eq!(current_term(&quorum).await, term);
}
