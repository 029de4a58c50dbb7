//! Measures connections over loopback, with TLS and without, and the encryption alone: `cargo bench -p highwater-tls`.
//!
//! Both ends run in one thread. So a result is what one CPU core encrypts, sends, receives and decrypts, and its
//! time is the CPU time that the bytes cost.
#![allow(clippy::unwrap_used, reason = "a benchmark")]

use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::Buf;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use highwater_env::{BoxedIo, ListenerRole, Net, TcpNet};
use highwater_tls::{AdvertisedNames, Authority, CertificateFiles, ClusterTls, ClusterTlsMode, ServerTls, TlsNet};
use highwater_types::{BrokerId, NodeName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The allocator of the program. It decides where buffers begin, and that changes how fast they are copied.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The length of a record batch. The Rust client makes such batches if many records wait.
const BATCH_BYTES: usize = 256 << 10;
/// The number of batches that are sent in one measurement.
const BATCHES: usize = 32;
/// The bytes of HTTP/2 before each batch.
const FRAME_HEAD: [u8; 9] = [0; 9];
/// The most plaintext that TLS allows in a record.
const RECORD_BYTES: usize = 16 << 10;

/// Returns a network in which this node can connect to itself.
fn node(directory: &Path, mode: ClusterTlsMode) -> TlsNet {
    let files =
        |name| CertificateFiles { certificate: directory.join(name), key: directory.join(format!("{name}.key")) };
    let ca = files("ca");
    let own = files("node");
    let (authority, issued) = Authority::create("Benchmark", 1).unwrap();
    issued.write(&ca).unwrap();
    let name = NodeName::Broker(BrokerId::new(1));
    authority.node_certificate(&[name], &["localhost"], 1).unwrap().write(&own).unwrap();
    let cluster =
        ClusterTls { own, advertised: AdvertisedNames::default(), ca: ca.certificate, revocation_lists: None, mode };
    TlsNet::server(Arc::new(TcpNet), ServerTls { cluster: Some(cluster), ..ServerTls::default() }).unwrap()
}

/// Returns both ends of a connection.
async fn connect(net: &TlsNet) -> (BoxedIo, BoxedIo) {
    let mut listener = net.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let port = listener.port();
    let accept = async {
        let mut accepted = listener.accept().await.unwrap();
        accepted.read_u8().await.unwrap();
        accepted
    };
    let connect = async {
        let mut connected = net.connect("localhost", port).await.unwrap();
        connected.write_u8(0).await.unwrap();
        connected.flush().await.unwrap();
        connected
    };
    tokio::join!(connect, accept)
}

fn bench_connections(c: &mut Criterion) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (name, mode) in [("plaintext", ClusterTlsMode::Off), ("tls", ClusterTlsMode::Require)] {
        let directory = tempfile::tempdir().unwrap();
        let net = node(directory.path(), mode);
        let mut group = c.benchmark_group(name);
        let (mut sender, mut receiver) = runtime.block_on(connect(&net));
        let batch = vec![7; BATCH_BYTES];
        let mut frame = vec![0; FRAME_HEAD.len() + BATCH_BYTES];
        group.throughput(Throughput::Bytes((BATCHES * BATCH_BYTES) as u64));
        group.bench_function("batches", |bencher| {
            bencher.iter(|| {
                let both = async { tokio::join!(send(&mut sender, &batch), receive(&mut receiver, &mut frame)) };
                runtime.block_on(both)
            });
        });
        group.throughput(Throughput::Elements(1));
        group.bench_function("connect", |bencher| bencher.iter(|| runtime.block_on(connect(&net))));
        group.finish();
    }
}

/// Sends batches as HTTP/2 does: each one together with the head of its frame, and then a flush.
async fn send(sender: &mut BoxedIo, batch: &[u8]) {
    for _ in 0..BATCHES {
        sender.write_all_buf(&mut Buf::chain(FRAME_HEAD.as_slice(), batch)).await.unwrap();
        sender.flush().await.unwrap();
    }
}

async fn receive(receiver: &mut BoxedIo, frame: &mut [u8]) {
    for _ in 0..BATCHES {
        receiver.read_exact(frame).await.unwrap();
    }
}

/// Measures the part of TLS that no program can do without: each byte is encrypted once and decrypted once.
fn bench_encryption(c: &mut Criterion) {
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &[7; 16]).unwrap());
    let nonce = || Nonce::assume_unique_for_key([0; NONCE_LEN]);
    let mut record = vec![7; RECORD_BYTES];
    let mut group = c.benchmark_group("aes-128-gcm");
    group.throughput(Throughput::Bytes(RECORD_BYTES as u64));
    group.bench_function("encrypt and decrypt", |bencher| {
        bencher.iter(|| {
            let tag = key.seal_in_place_separate_tag(nonce(), Aad::empty(), &mut record).unwrap();
            key.open_in_place_separate_tag(nonce(), Aad::empty(), tag.as_ref(), &mut record).unwrap();
        });
    });
    group.finish();
}

criterion_group!(benches, bench_connections, bench_encryption);
criterion_main!(benches);
