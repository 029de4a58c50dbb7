//! A single `highwater server` without any configuration, as a new user starts it.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highwater_client::{AclFilter, Client, NewTopic};
use highwater_testkit::local_cluster::free_port;
use highwater_types::ErrorCode;

use crate::cli::{fails, highwater, succeeds};
use crate::common::{BINARY, SOON, wait_until};

/// A server that is killed at the end of the test.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a server in `dir`, with a umask that hides nothing. Returns it with its address.
fn start(dir: &Path, variables: &[(&str, &str)], log: Stdio) -> (Server, String) {
    let [at, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port(&BTreeSet::new()).expect("a free port")));
    let server = Command::new("sh")
        .args(["-c", r#"umask 0 && exec "$0" "$@""#, BINARY])
        .args(["server", "--broker-listen", &at, "--controller-listen", &controller])
        .envs(variables.iter().copied())
        .current_dir(dir)
        .stderr(log)
        .spawn();
    (Server(server.expect("the binary runs")), at)
}

/// Returns all files and directories below `dir`, each with its mode. Leaves out those that vanish meanwhile.
fn modes_below(dir: &Path) -> Vec<(PathBuf, u32)> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?.permissions().mode())));
    found.flat_map(|(path, mode)| modes_below(&path).into_iter().chain([(path, mode)])).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_local_users_cannot_read_a_bucket_in_a_directory() {
    let [dir, bucket] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let url = format!("file://{}", bucket.path().display());
    let variables = [("HIGHWATER_TIER_BUCKET", &*url), ("HIGHWATER_TIER_UPLOAD_INTERVAL_MS", "100")];
    let (_server, at) = start(dir.path(), &variables, Stdio::null());
    succeeds(&at, "topic create orders --partitions 1 --config remote.storage.enable=true", "");
    succeeds(&at, "produce orders", "a-secret\n");
    let has_record = |path: &Path| std::fs::read(path).is_ok_and(|all| all.windows(8).any(|part| part == b"a-secret"));
    let is_uploaded = || modes_below(bucket.path()).iter().any(|(path, _)| has_record(path));
    wait_until("the bucket has the record", is_uploaded).await;
    for (path, mode) in modes_below(bucket.path()) {
        assert_eq!(mode & 0o007, 0, "{} has the mode {mode:o}", path.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_audit_lines_that_nobody_reads_hides_no_change() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let variables = [("HIGHWATER_SECURITY_SUPER_USERS", "User:ANONYMOUS")];
    let (mut server, at) = start(dir.path(), &variables, Stdio::piped());
    let client =
        Client::builder().bootstrap([at]).connect_timeout(SOON).request_timeout(Duration::from_secs(2)).build().await;
    let admin = client.unwrap_or_else(|error| panic!("{error}")).admin();
    // Each request matches no ACL, and has 1 MB of audit lines.
    let filter = |number| AclFilter { name: Some(format!("{number:0900}")), ..AclFilter::ALL };
    let filters: Vec<_> = (0..1100).map(filter).collect();
    for _ in 0..40 {
        if let Err(error) = admin.delete_acls(&filters).await {
            assert!(error.is_retriable(), "{error}");
            break;
        }
    }
    // Short lines fill the gap that the long ones leave in a bounded queue.
    futures::future::join_all((0..40).map(|_| admin.delete_topic("t"))).await;
    let hidden = || admin.create_topic(NewTopic::new("hidden".repeat(40), 1, 1));
    let is_created = hidden().await.is_ok();

    let log = BufReader::new(server.0.stderr.take().expect("the log is piped"));
    let is_logged = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&is_logged);
    std::thread::spawn(move || {
        for line in log.lines().map_while(Result::ok) {
            seen.fetch_or(line.contains("hidden") && line.contains(r#"outcome="done""#), Ordering::Relaxed);
        }
    });
    if !is_created {
        let retries = async { while hidden().await.is_err_and(|error| error.code != ErrorCode::TopicAlreadyExists) {} };
        tokio::time::timeout(SOON, retries).await.expect("changes are accepted once the log is read");
    }
    wait_until("the log has the change", || is_logged.load(Ordering::Relaxed)).await;
}

#[test]
fn a_server_without_configuration_serves_all_clients_at_one_port_and_explains_errors() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [at, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port(&BTreeSet::new()).expect("a free port")));
    let server = Command::new(BINARY)
        .args(["server", "--broker-listen", &at, "--controller-listen", &controller])
        .current_dir(&dir)
        .stderr(Stdio::null())
        .spawn();
    let _server = Server(server.expect("the binary runs"));

    succeeds(&at, "topic create orders --partitions 2", "");
    succeeds(&at, "produce orders --partition 0", "a\nb\n");
    let read = succeeds(&at, "consume orders --group billing --from earliest --max 2", "");
    assert_eq!(read.lines().count(), 2, "{read}");
    succeeds(&at, "produce orders", "c\n");
    let again = highwater(&at, "consume orders --group billing --from earliest --max 1", "");
    let said = String::from_utf8_lossy(&again.stderr);
    assert_eq!(String::from_utf8_lossy(&again.stdout), "c\n", "{said}");
    assert!(said.contains("--from is ignored") && said.contains("reset-offsets"), "{said}");

    // A browser gets a page from the same port.
    let mut browser = TcpStream::connect(&at).expect("the node listens");
    browser.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").expect("the request is sent");
    let mut page = String::new();
    browser.read_to_string(&mut page).expect("a response, and the end");
    assert!(page.contains("This is Highwater, broker 1") && page.contains("node.metrics_listen"), "{page}");

    // At the controller's port, it is told where the brokers are.
    let mut browser = TcpStream::connect(&controller).expect("the controller listens");
    browser.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").expect("the request is sent");
    let mut page = String::new();
    browser.read_to_string(&mut page).expect("a response, and the end");
    assert!(page.contains("controller 1") && page.contains(&at), "{page}");

    let said = fails(&at, "consume orders --partition 0 --from offset:99", "", 1);
    assert!(said.contains("partition 0 has offsets") && !said.contains("reset policy"), "{said}");
    let said = fails(&at, "consume ordrs", "", 1);
    assert!(said.contains("did you mean \"orders\"?"), "{said}");
    let wrong = highwater(&controller, "topic list --timeout 1.5", "");
    let said = String::from_utf8_lossy(&wrong.stderr);
    assert_eq!(wrong.status.code(), Some(3), "{said}");
    assert!(said.contains("clients connect to brokers") && said.contains(&at), "{said}");
    let said = fails("no-such-host.invalid:9092", "topic list --timeout 0.9", "", 3);
    assert!(said.contains("can't look up the host \"no-such-host.invalid\""), "{said}");
}
