//! Finds the process that opened a connection, in Linux's `/proc`.
//!
//! The socket at the other end of the connection is in the table of TCP sockets, with its inode number. The process
//! that opened it has that number among its open files.

use std::fs;
use std::path::PathBuf;

use crate::NodeId;

const SOCKETS: &str = "/proc/net/tcp";

pub fn is_supported() -> bool {
    fs::metadata(SOCKETS).is_ok()
}

/// The process at the other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Node(NodeId),
    /// A process that is not a node of the cluster.
    Other,
    /// The connection no longer exists.
    Gone,
}

/// The number of times that the table of sockets is read before a connection counts as gone. The kernel returns the
/// table in pieces, so a reading can miss a socket while others are opened and closed.
const READ_ATTEMPTS: usize = 5;

/// Finds the process that has port `from` of a connection to port `to`. Both ports are on the loopback interface.
pub fn find_origin(from: u16, to: u16, processes: &[(u32, NodeId)]) -> Origin {
    let socket =
        (0..READ_ATTEMPTS).find_map(|_| socket_inode(&fs::read_to_string(SOCKETS).ok()?, from, to).map(str::to_owned));
    let Some(socket) = socket else { return Origin::Gone };
    let link = PathBuf::from(format!("socket:[{socket}]"));
    let has = |pid: u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|to| to == link)).then_some(())
    };
    let found = processes.iter().find(|(pid, _)| has(*pid).is_some());
    found.map_or(Origin::Other, |(_, node)| Origin::Node(*node))
}

/// Returns the inode number of the socket with the local port `from` and the remote port `to`. Both must match, because
/// several connections can share one port. Sockets of closed connections belong to no process; they have the number 0,
/// and are skipped.
fn socket_inode(table: &str, from: u16, to: u16) -> Option<&str> {
    // The table has addresses in the machine's byte order, but not ports.
    let loopback = u32::from_ne_bytes([127, 0, 0, 1]);
    let [local, remote] = [from, to].map(|port| format!("{loopback:08X}:{port:04X}"));
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let is_it = fields.next()? == local && fields.next()? == remote;
        is_it.then(|| fields.nth(6)).flatten().filter(|inode| *inode != "0")
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_process_that_opened_a_connection_is_found() {
        if !is_supported() {
            return crate::report_skip("this system has no /proc/net/tcp");
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap().port();
        let outgoing = TcpStream::connect(("127.0.0.1", to)).unwrap();
        let from = outgoing.local_addr().unwrap().port();
        let me = (std::process::id(), NodeId::broker(7));
        assert_eq!(find_origin(from, to, &[(1, NodeId::broker(1)), me]), Origin::Node(NodeId::broker(7)));
        assert_eq!(find_origin(from, to, &[]), Origin::Other);
        assert_eq!(find_origin(to, from, &[me]), Origin::Gone, "nobody has taken the connection yet");
        assert_eq!(find_origin(from, from, &[me]), Origin::Gone, "there is no such connection");
    }

    #[test]
    fn a_port_with_several_connections_is_told_apart_by_the_other_end() {
        let line = |local: &str, remote: &str, state: &str, inode: &str| {
            format!(
                "0: {local} {remote} {state} 00000000:00000000 00:00000000 00000000 0 0 {inode} 1 0 20 4 30 10 -1\n"
            )
        };
        let at = |port: u16| format!("{:08X}:{port:04X}", u32::from_ne_bytes([127, 0, 0, 1]));
        let table = "sl local_address rem_address st\n".to_owned()
            + &line(&at(40_000), &at(1), "01", "11")
            + &line(&at(40_000), &at(2), "06", "0")
            + &line(&at(40_000), &at(2), "01", "22");
        assert_eq!(socket_inode(&table, 40_000, 1), Some("11"));
        assert_eq!(socket_inode(&table, 40_000, 2), Some("22"));
        assert_eq!(socket_inode(&table, 40_000, 3), None);
    }
}
