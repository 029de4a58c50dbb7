//! The control socket of a running cluster, through which other processes kill, stop, pause and start its nodes.
//!
//! The process that runs the cluster carries the actions out. So it knows which nodes ended on purpose, and does not
//! start them again. The socket is in the cluster's directory. Requests and responses are JSON documents, one on each
//! line.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};

use super::{ClusterError, LocalCluster, NodeId, Supervisor};

const SOCKET: &str = "control.sock";
/// The longest request, in bytes. A client that sends a longer line is disconnected.
const LINE_MAX: usize = 4096;

/// A path to the control socket that fits into a socket address, which has 104 bytes on macOS and 108 on Linux.
struct SocketPath {
    path: PathBuf,
    /// Holds a symbolic link to the cluster's directory, if the direct path is too long.
    _link_dir: Option<tempfile::TempDir>,
}

impl SocketPath {
    fn in_dir(dir: &Path) -> io::Result<Self> {
        let path = dir.join(SOCKET);
        if std::os::unix::net::SocketAddr::from_pathname(&path).is_ok() {
            return Ok(Self { path, _link_dir: None });
        }
        // The path in TMPDIR can be too long itself.
        let link_dir = tempfile::tempdir_in("/tmp")?;
        let link = link_dir.path().join("cluster");
        std::os::unix::fs::symlink(std::path::absolute(dir)?, &link)?;
        Ok(Self { path: link.join(SOCKET), _link_dir: Some(link_dir) })
    }
}

/// An action on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Sends SIGKILL, and waits until the process has ended.
    Kill,
    Start,
    /// Sends SIGTERM: the node shuts down in order.
    Stop,
    /// Sends SIGSTOP: the node freezes, and its connections stay open.
    Pause,
    /// Sends SIGCONT: a paused node continues.
    Resume,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "ask")]
enum ControlRequest {
    Describe,
    Act { node: String, action: Action },
    Ended,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct ControlResponse {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    bootstrap: String,
    nodes: Vec<String>,
    /// Names of the nodes that have a process.
    running: Vec<String>,
    /// Names of nodes that have ended, each with its exit status in words.
    ended: Vec<(String, String)>,
}

/// The server's end of the control socket, in the process that runs the cluster.
#[derive(Debug)]
pub struct ControlSocket {
    listener: UnixListener,
    path: PathBuf,
    /// The client that is connected. Further clients wait until it disconnects.
    client: Option<ControlConnection>,
}

impl ControlSocket {
    /// Creates the socket in the cluster's directory. Replaces a socket that a killed process has left there.
    pub fn open(cluster: &LocalCluster) -> io::Result<Self> {
        let path = cluster.dir().join(SOCKET);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(&SocketPath::in_dir(cluster.dir())?.path)?;
        Ok(Self { listener, path, client: None })
    }

    /// Waits for the next request, carries it out, and sends the response. The caller may drop the future at any time,
    /// and call again.
    pub async fn serve_one(&mut self, cluster: &mut LocalCluster, supervisor: &mut Supervisor) -> io::Result<()> {
        let client = match &mut self.client {
            Some(client) => client,
            None => self.client.insert(ControlConnection::new(self.listener.accept().await?.0)),
        };
        let Ok(Some(line)) = client.next_request().await else {
            self.client = None;
            return Ok(());
        };
        let response = match serde_json::from_slice(&line) {
            Ok(request) => handle_request(cluster, supervisor, request),
            Err(error) => {
                ControlResponse { error: Some(format!("this is not a request: {error}")), ..ControlResponse::default() }
            }
        };
        client.response = to_line(&response)?;
        if client.send_response().await.is_err() {
            self.client = None;
        }
        Ok(())
    }
}

/// A client's connection to the control socket. If the future of a method is dropped, the next call goes on where it
/// was: no byte is lost or sent twice.
#[derive(Debug)]
struct ControlConnection {
    from: BufReader<OwnedReadHalf>,
    to: OwnedWriteHalf,
    /// The bytes of the next request that were received so far.
    request: Vec<u8>,
    /// The bytes of the last response that were not sent yet.
    response: Vec<u8>,
}

impl ControlConnection {
    fn new(stream: UnixStream) -> Self {
        let (from, to) = stream.into_split();
        Self { from: BufReader::new(from), to, request: Vec::new(), response: Vec::new() }
    }

    /// Returns the next request. `None` if the client has disconnected, or has sent more than [`LINE_MAX`].
    async fn next_request(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.send_response().await?;
        loop {
            let available = self.from.fill_buf().await?;
            let end = available.iter().position(|byte| *byte == b'\n');
            let taken = end.map_or(available.len(), |end| end + 1);
            self.request.extend_from_slice(&available[..taken]);
            self.from.consume(taken);
            if taken == 0 || self.request.len() > LINE_MAX {
                return Ok(None);
            }
            if end.is_some() {
                return Ok(Some(std::mem::take(&mut self.request)));
            }
        }
    }

    /// Sends what is left of the last response.
    async fn send_response(&mut self) -> io::Result<()> {
        while !self.response.is_empty() {
            let sent = self.to.write(&self.response).await?;
            self.response.drain(..sent);
        }
        Ok(())
    }
}

fn to_line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

fn handle_request(cluster: &mut LocalCluster, supervisor: &mut Supervisor, request: ControlRequest) -> ControlResponse {
    match request {
        ControlRequest::Describe => {
            let nodes = cluster.nodes().map(|(id, _)| id.directory_name()).collect();
            let running = cluster.nodes().filter(|(_, node)| node.pid().is_some());
            let running = running.map(|(id, _)| id.directory_name()).collect();
            ControlResponse { bootstrap: cluster.bootstrap(), nodes, running, ..ControlResponse::default() }
        }
        ControlRequest::Ended => {
            let ended =
                supervisor.take_ended().into_iter().map(|(node, status)| (node.directory_name(), status.to_string()));
            ControlResponse { ended: ended.collect(), ..ControlResponse::default() }
        }
        ControlRequest::Act { node, action } => {
            let done =
                node.parse().map_err(|_| format!("{node:?} is not the name of a node")).and_then(|node: NodeId| {
                    supervisor.note_action(node, action);
                    cluster.act(node, action).map_err(|error| error.to_string())
                });
            ControlResponse { error: done.err(), ..ControlResponse::default() }
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        // If the socket can't be removed, the next [`ControlSocket::open`] replaces it.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// A cluster that another process runs, controlled through its socket.
#[derive(Debug)]
pub struct RemoteCluster {
    dir: PathBuf,
    /// `None` while a request is on its way, and after one that got no response.
    connection: Option<BufReader<UnixStream>>,
    bootstrap: String,
    nodes: Vec<NodeId>,
    running: Vec<String>,
}

impl RemoteCluster {
    /// Connects to the cluster that runs in `dir`.
    pub async fn connect(dir: &Path) -> Result<Self, ClusterError> {
        let mut cluster = Self {
            dir: dir.to_owned(),
            connection: None,
            bootstrap: String::new(),
            nodes: Vec::new(),
            running: Vec::new(),
        };
        let found = cluster.send_request(&ControlRequest::Describe).await?;
        cluster.bootstrap = found.bootstrap;
        cluster.running = found.running;
        cluster.nodes = found.nodes.iter().filter_map(|name| name.parse().ok()).collect();
        Ok(cluster)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }
    /// Returns whether the node had a process when this connection was made.
    pub fn was_running(&self, node: NodeId) -> bool {
        self.running.contains(&node.directory_name())
    }

    pub async fn act(&mut self, node: NodeId, action: Action) -> Result<(), ClusterError> {
        self.send_request(&ControlRequest::Act { node: node.directory_name(), action }).await.map(|_| ())
    }

    /// Returns the nodes that have ended since the last call, each with its exit status in words. Nodes that were
    /// killed on purpose are not among them.
    pub async fn ended(&mut self) -> Result<Vec<(NodeId, String)>, ClusterError> {
        let ended = self.send_request(&ControlRequest::Ended).await?.ended;
        Ok(ended.into_iter().filter_map(|(name, how)| Some((name.parse().ok()?, how))).collect())
    }

    async fn send_request(&mut self, request: &ControlRequest) -> Result<ControlResponse, ClusterError> {
        let response = self.exchange(request).await;
        let response = response.map_err(|source| ClusterError::NotRunning { directory: self.dir.clone(), source })?;
        match response.error {
            Some(message) => Err(ClusterError::Rejected { directory: self.dir.clone(), message }),
            None => Ok(response),
        }
    }

    async fn exchange(&mut self, request: &ControlRequest) -> io::Result<ControlResponse> {
        // If the caller drops this future, the connection is closed. Otherwise the next request would get the response
        // to this one.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(UnixStream::connect(&SocketPath::in_dir(&self.dir)?.path).await?),
        };
        connection.write_all(&to_line(request)?).await?;
        let mut line = String::new();
        connection.read_line(&mut line).await?;
        let response = serde_json::from_str(&line)?;
        self.connection = Some(connection);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn a_response_arrives_whole_however_often_its_writing_is_interrupted() {
        let (mut client, server) = UnixStream::pair().unwrap();
        let mut connection = ControlConnection::new(server);
        // This is more than the socket's buffer takes in one write.
        let response: Vec<u8> = (0..4_000_000_u32).map(|number| number as u8).collect();
        connection.response.clone_from(&response);
        let expected = response.len();
        let received = tokio::spawn(async move {
            let mut received = vec![0; expected];
            client.read_exact(&mut received).await.map(|_| received)
        });
        while !received.is_finished() {
            tokio::select! {
                biased;
                request = connection.next_request() => assert!(matches!(request, Ok(None)), "the client has gone"),
                () = yield_now() => {}
            }
        }
        assert!(received.await.unwrap().unwrap() == response);
    }

    #[tokio::test]
    async fn a_request_that_was_given_up_does_not_leave_its_response_to_the_next_one() {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join(SOCKET)).unwrap();
        let server = tokio::spawn(async move {
            for bootstrap in ["first", "second"] {
                let (stream, _) = listener.accept().await.unwrap();
                let mut connection = ControlConnection::new(stream);
                while let Ok(Some(_)) = connection.next_request().await {
                    let response = ControlResponse { bootstrap: bootstrap.to_owned(), ..ControlResponse::default() };
                    connection.response = to_line(&response).unwrap();
                }
            }
        });
        let mut cluster = RemoteCluster::connect(dir.path()).await.unwrap();
        tokio::select! {
            biased;
            _ = cluster.ended() => panic!("the server has not run yet"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(cluster.send_request(&ControlRequest::Describe).await.unwrap().bootstrap, "second");
        drop(cluster);
        server.await.unwrap();
    }

    #[tokio::test]
    async fn the_socket_works_in_a_directory_with_a_long_path() {
        let dir = tempfile::Builder::new().prefix(&"x".repeat(120)).tempdir().unwrap();
        let _listener = UnixListener::bind(&SocketPath::in_dir(dir.path()).unwrap().path).unwrap();
        UnixStream::connect(&SocketPath::in_dir(dir.path()).unwrap().path).await.unwrap();
        assert!(dir.path().join(SOCKET).exists());
    }
}
