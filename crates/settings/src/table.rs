//! The table of all settings of a server.
//!
//! An entry has a name, a type, a default, and sometimes the range of allowed values:
//!
//! ```text
//! /// A follower that has not caught up for this long is removed from the ISR.
//! replica_lag_time_max_ms: u64 = 10_000, allowed 1..;
//! ```
//!
//! In the section `[broker]`, this entry generates
//! - the field `config.broker.replica_lag_time_max_ms` of [`Config`], which the broker has as
//!   `config.settings.replica_lag_time_max_ms`;
//! - the key `replica_lag_time_max_ms` of the section `[broker]` in the configuration file, the flag
//!   `--broker-replica-lag-time-max-ms` and the environment variable `HIGHWATER_BROKER_REPLICA_LAG_TIME_MAX_MS`;
//! - an error if the value is 0;
//! - a line in `docs/reference/settings.md`. A test writes that page.
//!
//! An entry that ends with `, internal: true` is for tests. A configuration can set it, but the manual, the help and
//! `highwater config print-default` leave it out.
//!
//! The comment with three slashes is for operators: it is the help text of the flag, and the explanation in the
//! documentation. The name says the unit: `_ms` for milliseconds, `_bytes` for bytes. `64 << 20` bytes are 64 MiB.
//! `highwater-cli` checks the settings that depend on each other (`config/check.rs`).

#![allow(rustdoc::bare_urls, reason = "the comments of the settings are also their plain help texts")]

use std::path::PathBuf;
use std::sync::LazyLock;

use highwater_security::Principal;
use highwater_types::{BrokerId, ControllerId, HostPort};

use crate::addresses::{ConsoleAddress, Listeners, Voters};
use crate::per_listener::PerListener;
use crate::setting::{Setting, check_range};
use crate::unit;
use crate::values::{ClientAuthMode, ClusterTls, ListenerProtocols, LogFilter, LogFormat, Ratio, Role, Roles};

settings! {
    /// The process itself: its roles, threads, metrics and console.
    [node] NodeSettings {
        /// controller, broker or both. Small clusters run both in each process; large ones use dedicated controllers.
        roles: Roles = Roles([Role::Controller, Role::Broker].into());

        /// Threads that run the broker's tasks; 0: one per CPU, but only one on two CPUs.
        worker_threads: usize = 0, allowed ..=1024;

        /// The memory that the process may use. The node's budgets are shares of it. 0, or more than there is: the
        /// limit of its container or systemd unit, or else the memory of the machine.
        memory_bytes: u64 = 0;

        /// Listen address for Prometheus (GET /metrics) and health checks (GET /healthz). A non-loopback address
        /// requires metrics_tls and metrics_token_file, or security.insecure. Empty: disabled.
        metrics_listen: Option<HostPort> = None;

        /// true: metrics_listen serves HTTPS, with the certificate of security.certificate. false: plain HTTP.
        metrics_tls: bool = false;

        /// File with the token that GET /metrics requires, in the header `Authorization: Bearer TOKEN`. GET /healthz
        /// requires none. `highwater certificates --metrics-token` creates such a file. Reloaded when it changes.
        /// Empty: metrics are served without authentication.
        metrics_token_file: Option<PathBuf> = None;

        /// Listen address of the web console, which uses the same encryption and authentication as broker.listen. auto:
        /// local port 8092 in a single-node cluster, and no console otherwise. off: no console. If a loopback port is
        /// in use, the console takes any free port.
        console_listen: ConsoleAddress = ConsoleAddress::Auto;
    }

    /// The controller: a member of the Raft quorum that manages metadata and elects leaders. Used if node.roles
    /// includes it.
    [controller] ControllerSettings {
        /// Controller ID, unique among controllers. A controller whose disk is lost restarts with the same ID and an
        /// empty directory.
        id: ControllerId = ControllerId::new(1), allowed ControllerId::new(1)..;

        /// Listen address of the controller. Port 0 picks a free port, which works only in a single-node cluster.
        listen: HostPort = HostPort::new("127.0.0.1", 9093);

        /// Address that the controller advertises to other nodes. Required if listen is 0.0.0.0. Empty: the same as
        /// listen.
        advertised: Option<HostPort> = None;

        /// Initial voters of a new cluster's quorum (1, 3 or 5); use the same list on each controller. Add later ones
        /// with `highwater cluster add-controller`. Controllers also use this list to find each other after all their
        /// addresses have changed. Empty: this controller alone.
        voters: Voters = Voters::default();

        /// true: the controller waits to be added to the quorum of a running cluster.
        join: bool = false;

        /// Disaster recovery, for when so many controllers have lost their disks that the rest can't elect a leader.
        /// Set it to true on all controllers, for one start. Those without metadata then vote for the one with the
        /// newest surviving metadata, and a store that corruption has rolled back is accepted. The newest changes can
        /// be lost, so the active controller sets the cluster config log.deletion.paused.
        rebuild_from_survivors: bool = false;

        /// The directory for the controller's vote, log and metadata. It must be persistent, and should have its own
        /// disk.
        data_dir: PathBuf = PathBuf::from("highwater-data/controller");

        /// The cluster id, which is checked whenever two nodes connect. Empty: generated by the first active
        /// controller.
        cluster_id: Option<String> = None;

        /// Minimum election timeout: how long a controller waits to hear from the active one before it starts an
        /// election.
        election_timeout_min_ms: u64 = 150;

        /// Maximum election timeout. The actual timeout is random, between controller.election_timeout_min_ms and this.
        // A leader that is silent for this time counts as dead. Each controller then waits for a random time, up to the
        // difference of the two settings, so that not all stand for election simultaneously.
        election_timeout_max_ms: u64 = 300;

        /// Interval of the active controller's heartbeats; at most half of the minimum election timeout.
        heartbeat_ms: u64 = 50, allowed 1.., internal: true;

        /// A broker that sends no heartbeat for this long is fenced. (One whose connection closes is fenced after
        /// fence_grace_ms.)
        session_timeout_ms: u32 = 3_000, allowed 100..;

        /// Grace period in which a broker can reconnect after its connection closes, before it is fenced.
        fence_grace_ms: u32 = 100;

        /// After a crash of all replicas, how long a partition with `unclean.leader.election=balanced` waits for
        /// another replica to compare logs with. Then the best available log is elected uncleanly, which loses records
        /// if that log is incomplete. With `none`, a partition waits without a timeout.
        replica_wait_ms: u64 = 60_000;

        /// Default number of partitions of a new topic.
        default_partitions: u32 = 1, allowed 1..;

        /// Default replication factor of a new topic. 0: 3, capped at the number of brokers if the only controller is
        /// also a broker. The balancer adds replicas to such a topic when brokers join.
        default_replication_factor: u32 = 0;

        /// Maximum number of partitions in the cluster, excluding internal topics. Each partition is counted once,
        /// whatever its replication factor. Beyond it, new topics and partitions are rejected. Set the same value on
        /// all controllers.
        cluster_partitions_max: u32 = 200_000, allowed 1..;

        /// Interval of automatic preferred leader elections, which move leadership back to the first replica if it is
        /// in sync. Each broker gets 30 partitions per second. 0: disabled.
        preferred_leader_interval_ms: u64 = 60_000;

        /// true: the balancer reassigns replicas, a few at a time, until all brokers have about the same number. false:
        /// reassignments are manual.
        auto_balance: bool = true;

        /// Number of Raft log entries between metadata snapshots.
        snapshot_interval_entries: u64 = 2_000, allowed 1.., internal: true;
    }

    /// The broker: stores partitions and serves clients. Used if node.roles includes it.
    [broker] BrokerSettings {
        /// Broker ID, unique among brokers. A machine that replaces a dead one reuses its ID, with an empty data
        /// directory.
        id: BrokerId = BrokerId::new(1);

        /// Listen address for Kafka and gRPC clients. 0.0.0.0:PORT listens on all interfaces.
        listen: HostPort = HostPort::new("127.0.0.1", 9092);

        /// Address that the broker advertises to clients. Required if listen is 0.0.0.0. Empty: the same as listen.
        advertised: Option<HostPort> = None;

        /// Listen address for other nodes of the cluster. Clients must not be able to reach it: it allows reading and
        /// changing everything. Empty: the host of listen with port 9091, or with any free port if the host is a
        /// loopback address.
        internal_listen: Option<HostPort> = None;

        /// Address of internal_listen that the broker advertises to other nodes. Empty: the host of broker.advertised,
        /// with the port of internal_listen.
        internal_advertised: Option<HostPort> = None;

        /// The broker's rack or zone: replicas of a partition are spread over racks. Empty: no rack.
        rack: Option<String> = None;

        /// Bootstrap controllers, from which the others are discovered. Empty: controller.voters, or the controller in
        /// this process.
        controllers: Vec<HostPort> = Vec::new();

        /// The directories for the broker's logs, one per disk: a disk failure affects only the partitions on that
        /// disk.
        data_dirs: Vec<PathBuf> = vec![PathBuf::from("highwater-data/broker")];

        /// A follower that has not caught up for this long is removed from the ISR.
        replica_lag_time_max_ms: u64 = 10_000, allowed 1..;

        /// Memory for the newest batches of all partitions, which followers and tailing consumers read without
        /// touching files.
        /// While this has its default, it follows node.memory_bytes.
        cache_bytes: usize = 64 << 20, allowed 1 << 20..;

        /// Maximum bytes that are being read from files for in-sync followers, and again for the others.
        follower_read_bytes_max: usize = 64 << 20, allowed 1.., internal: true;

        /// Minimum free space on a data directory's disk. Below it, appends are rejected; reads and deletes continue.
        // T46 in docs/internals/traps.md.
        disk_reserve_bytes: u64 = 256 << 20;

        /// Maximum fsync time before a disk is considered stalled. Its partitions fail over to other replicas until it
        /// responds again.
        sync_time_max_ms: u64 = 2_500, allowed 1..;

        /// Size of each data directory's journal, in which small appends to all its logs share one fsync. Capped at 5 %
        /// of the disk. Below 64KiB, the journal is disabled, and each log is fsynced separately.
        journal_bytes: u64 = 256 << 20;

        /// Maximum number of logs in one data directory that are fsynced concurrently.
        sync_parallel_max: usize = 8, allowed 1.., internal: true;

        /// Maximum number of logs in one data directory that are opened, or recovered after a crash, concurrently.
        recovery_parallel_max: usize = 4, allowed 1..;

        /// If a broker creates at least this many logs at once, it creates their files later, in the background. Until
        /// then, their records are in the journal.
        bulk_creation_logs_min: usize = 100, allowed 1.., internal: true;

        /// Number of replica fetchers per leader, each with its own task and connection. 0: one for every four worker
        /// threads, and at most four.
        replica_fetchers: u32 = 0, allowed ..=64;

        /// Replication throttle: maximum bytes per second that the broker sends to out-of-sync replicas, such as those
        /// of a new broker. 0: adaptive, to protect produce latency. With a limit below the produce rate, such replicas
        /// never catch up.
        move_bytes_per_second_max: u64 = 0;

        /// Interval at which high watermarks and recovery points are written to disk.
        checkpoint_interval_ms: u64 = 5_000, allowed 1..;

        /// Interval at which retention looks for segments to delete.
        retention_interval_ms: u64 = 30_000, allowed 1..;

        /// Interval at which compaction looks for logs that are dirty enough.
        compaction_interval_ms: u64 = 15_000, allowed 1..;

        /// Maximum number of keys that one compaction pass holds in memory, at about 50 bytes each.
        /// While this has its default, it follows node.memory_bytes.
        compaction_keys_max: usize = 1 << 20, allowed 1..;

        /// Maximum bytes per second that compaction reads. A pass reads a log twice, and writes it at most once. 0: no
        /// limit.
        compaction_bytes_per_second_max: u64 = 0;

        /// Interval at which the scrubber verifies all records in the data directories, so that corrupt ones are
        /// fetched again from another replica. A pass is spread over half of this time. 0: never.
        scrub_interval_ms: u64 = 604_800_000;

        /// Maximum bytes per second that the scrubber reads from each data directory, and from the bucket.
        scrub_bytes_per_second_max: u64 = 64 << 20, allowed 1..;

        /// Timeout of a controlled shutdown, which waits for leadership to move away.
        shutdown_timeout_ms: u64 = 10_000, allowed 1..;

        /// Replication factor of __consumer_offsets and __transaction_state, which are created on first use, once there
        /// are enough brokers. 0: 3, capped at the number of brokers if the only controller is also a broker. The
        /// balancer adds replicas when brokers join, up to 3 and to the lowest value of all brokers.
        // With fewer brokers, a client that connects early would fix the topics at too few replicas.
        internal_topics_replication_factor: u32 = 0;

        /// Partition count of __consumer_offsets. Applies only when the topic is created.
        offsets_topic_partitions: u32 = 16, allowed 1..;

        /// Session timeout of consumer groups: a member that sends no heartbeat for this long is removed, and its
        /// partitions are reassigned.
        group_session_timeout_ms: u64 = 10_000, allowed 1..;

        /// Interval at which members of consumer groups send heartbeats.
        group_heartbeat_interval_ms: u64 = 1_000, allowed 1..;

        /// Maximum time that the heartbeat response to a Kafka client with group.protocol=consumer is held, waiting for
        /// a rebalance (long polling). The client's heartbeat interval is then this time plus 50 ms. 0: disabled, so
        /// members learn of a rebalance at their next heartbeat.
        group_heartbeat_hold_ms: u64 = 250;

        /// Delay of the first rebalance of a classic group, so that more members can join. Extended as they join. 0: no
        /// delay.
        group_initial_rebalance_delay_ms: u64 = 3_000;

        /// Minimum session.timeout.ms that a member of a classic group can request.
        group_classic_session_timeout_min_ms: u64 = 6_000, allowed 1..;

        /// Maximum session.timeout.ms that a member of a classic group can request.
        group_classic_session_timeout_max_ms: u64 = 1_800_000, allowed 1..;

        /// Maximum size of the metadata that a client can commit with an offset. At least 4096, which publishers with
        /// an id need, and at most 32767, which is the longest string in Kafka's protocol.
        offset_metadata_bytes_max: usize = 4096, allowed 4096..=32_767;

        /// Maximum number of members of one consumer group.
        group_members_max: usize = 10_000, allowed 1..;

        /// Retention of an empty group's committed offsets. 0: they stay until their coordinator is half full, which
        /// then deletes the groups that have been unused for longest, and for at least 7 days. Also how long the
        /// cluster deduplicates the retried requests of a publisher with an id (0: 7 days).
        offsets_retention_ms: u64 = 0;

        /// Partition count of __transaction_state. Applies only when the topic is created.
        transaction_topic_partitions: u32 = 16, allowed 1..;

        /// Maximum transaction timeout that a producer can request. An open transaction blocks read_committed
        /// consumers.
        transaction_timeout_max_ms: u32 = 15 * 60 * 1000, allowed 1..;

        /// `highwater explain` reports consumers and transactions that make no progress for this long: a group member
        /// that has lag and commits nothing, and an open transaction that blocks consumers. A member that commits
        /// infrequently gets up to 30 times as long.
        progress_time_max_ms: u64 = 60_000, allowed 1_000..;

        /// true: also export consumer group lag per partition, which adds two series for each group and partition.
        /// false: per topic only.
        partition_lag_metrics: bool = false;

        /// Time after which an unused transactional id expires.
        transactional_id_expiration_ms: u64 = 7 * 24 * 3600 * 1000, allowed 1..;
    }

    /// Kafka clients, and additional listeners for all clients.
    [kafka] KafkaSettings {
        /// Listeners in addition to broker.listen, for Kafka and gRPC clients, as in EXTERNAL://0.0.0.0:19092. A client
        /// gets the brokers' advertised addresses for the listener name that it connected to.
        listeners: Listeners = Listeners::default();

        /// Advertised addresses of these listeners. Required for those on 0.0.0.0. A listener that is omitted
        /// advertises its listen address.
        advertised_listeners: Listeners = Listeners::default();

        /// Creates a topic on first use, by a Kafka or gRPC client, with the default partition count and replication
        /// factor. A misspelt name then creates a topic. The cluster config auto.create.topics.enable overrides this.
        auto_create_topics: bool = false;

        /// Maximum size of a Kafka request. A connection that announces a larger one is closed.
        request_bytes_max: usize = 100 << 20, allowed 1 << 10..=1 << 30;

        /// Time after which an idle connection of a Kafka client is closed (Kafka's
        /// connections.max.idle.ms).
        idle_ms: u64 = 10 * 60 * 1000, allowed 1_000..;
    }

    /// Encryption, authentication and access control.
    [security] SecuritySettings {
        /// Allows this node to listen on non-loopback addresses without TLS or without super_users, and to have
        /// super_users without TLS between nodes. Anyone who can reach its ports can then read and change everything.
        insecure: bool = false;

        /// The certificate of this node, in PEM, followed by those of any intermediate CAs. `highwater certificates`
        /// creates one. Changed files are reloaded without a restart. Empty: no TLS.
        certificate: Option<PathBuf> = None;

        /// The private key of the certificate, in PEM. It must not be encrypted.
        certificate_key: Option<PathBuf> = None;

        /// The CA that authenticates the nodes of this cluster. It must sign nothing else.
        cluster_ca: Option<PathBuf> = None;

        /// TLS mode between nodes, if cluster_ca is set. require: TLS only. off: no TLS. To migrate a running cluster
        /// to TLS, restart all nodes with accept, then with prefer, then with require. Until then, plaintext
        /// connections are still accepted, and insecure must stay true.
        cluster_tls: ClusterTls = ClusterTls::Require;

        /// The CA that authenticates client certificates (mutual TLS). Empty: clients need no certificate.
        client_ca: Option<PathBuf> = None;

        /// Certificate revocation lists (CRLs), in PEM: for nodes, for clients, or both. A peer with a revoked
        /// certificate is rejected. If one CA has several lists, the newest is used.
        revocation_lists: Option<PathBuf> = None;

        /// true: a client without a certificate of client_ca is rejected.
        client_certificate_required: bool = false;

        /// Certificates that listeners present to clients in place of security.certificate, as in
        /// EXTERNAL:/etc/highwater/public.pem. Any CA may sign them, also a public one. The console presents that of
        /// DEFAULT.
        listener_certificates: PerListener<PathBuf> = PerListener::default();

        /// The private keys of listener_certificates, as in EXTERNAL:/etc/highwater/public.key.
        listener_certificate_keys: PerListener<PathBuf> = PerListener::default();

        /// CAs of clients that listeners trust in place of client_ca, as in EXTERNAL:/etc/highwater/partners.pem. A
        /// user name means the same user on all listeners, whichever CA has signed it.
        listener_client_cas: PerListener<PathBuf> = PerListener::default();

        /// Whether listeners ask clients for a certificate, in place of client_certificate_required, as in
        /// EXTERNAL:none. none: they do not. requested: a certificate is optional. required: a client without one is
        /// rejected.
        listener_client_auth: PerListener<ClientAuthMode> = PerListener::default();

        /// Users with all permissions, as in User:admin. If any is set, all other users need ACLs (`highwater acl`).
        /// List the same users on all brokers, separated by semicolons or commas. Empty: every client has all
        /// permissions, unless the cluster has ACLs. A broker that other machines can reach needs one.
        super_users: Vec<Principal> = Vec::new();

        /// true: everyone can access a topic, group or transactional id that has no ACL. Kafka calls this
        /// allow.everyone.if.no.acl.found.
        allow_everyone_if_no_acl: bool = false;

        /// Security protocol of each listener, as in DEFAULT:SASL_SSL,EXTERNAL:SSL. broker.listen has the name DEFAULT.
        /// PLAINTEXT: no encryption or authentication. SSL: TLS. SASL_SSL: TLS and SASL authentication. SASL_PLAINTEXT:
        /// SASL without encryption. A listener that is omitted uses PLAINTEXT.
        protocols: ListenerProtocols = ListenerProtocols::default();

        /// Maximum lifetime of a session that is authenticated with a password or a token. After it, Kafka clients must
        /// re-authenticate (KIP-368), and streams of gRPC clients end. 0: a session ends only when its token expires,
        /// or when its password is changed or deleted.
        max_reauth_ms: u32 = 0;

        /// Rules that map the subject of a client's certificate to a user, as in Kafka's
        /// ssl.principal.mapping.rules. The first rule that matches applies. COMMON_NAME takes the common name, if the
        /// subject has exactly one. RULE:PATTERN/REPLACEMENT/ rewrites the subject. DEFAULT takes the whole subject.
        principal_rules: String = "COMMON_NAME,DEFAULT".to_owned();

        /// The public keys of the identity provider (OAuth 2, OpenID Connect), as a JSON Web Key Set: a file, or an
        /// https:// URL. Clients can then authenticate with a signed JWT. Changed keys are reloaded without a restart.
        /// Empty: token authentication is disabled.
        oauth_jwks: Option<String> = None;

        /// The CAs (PEM) to trust for the URL in oauth_jwks, instead of the system's CAs.
        oauth_jwks_ca: Option<PathBuf> = None;

        /// A file with a bearer token for the URL in oauth_jwks, as Kubernetes' API server needs it. It is read for
        /// each request.
        oauth_jwks_token_file: Option<PathBuf> = None;

        /// Accepted token issuers, as in https://id.example.org. A token with any other iss claim is rejected.
        oauth_issuer: Vec<String> = Vec::new();

        /// Accepted token audiences. A token is rejected if its aud claim contains none of them.
        oauth_audience: Vec<String> = Vec::new();

        /// The token claim that holds the user name.
        oauth_user_claim: String = "sub".to_owned();
    }

    /// Limits on the resources that clients can use on a broker.
    [limits] Limits {
        /// Maximum number of connections; further ones are closed immediately. A sixteenth of them, and at least 16,
        /// are reserved for other nodes.
        /// While this has its default, it is lower on a broker with less than 2 GiB of memory.
        connections_max: usize = 4096, allowed 1..;

        /// Memory for the large buffers of connections. gRPC requests that wait for their response get as much again.
        connection_buffer_bytes_max: usize = 256 << 20, allowed 1.., internal: true;

        /// Maximum number of client connections per IP address.
        connections_per_address_max: usize = 2048, allowed 1..;

        /// Maximum number of client connections that have not authenticated yet, or have sent no request on a listener
        /// without authentication. Beyond it, a new connection evicts the oldest one of the address that has the most.
        unauthenticated_connections_max: usize = 512, allowed 1..;

        /// Maximum concurrent streams and calls per connection.
        streams_per_connection_max: u32 = 256, allowed 1.., internal: true;

        /// Maximum bytes of in-flight produce requests per stream. Beyond it, the broker applies backpressure.
        produce_stream_bytes_max: usize = 32 << 20, allowed 1.., internal: true;

        /// Maximum bytes of all in-flight produce requests. Large gRPC requests that are still arriving can use
        /// twice that amount in addition.
        /// While this has its default, it follows node.memory_bytes.
        produce_bytes_max: usize = 256 << 20, allowed 1..;

        /// Maximum in-flight fetch requests per stream. Beyond it, the broker applies backpressure.
        fetch_stream_requests_max: usize = 64, allowed 1.., internal: true;

        /// Maximum number of partitions in all fetch sessions, and in all connections between their fetches.
        fetch_partitions_max: usize = 200_000, allowed 1.., internal: true;

        /// Maximum size of a fetch response, whatever the client requests.
        fetch_bytes_max: usize = 56 << 20, allowed 1..;

        /// Maximum bytes of buffered responses that clients have not read. Beyond it, fetch responses are small, and
        /// slow clients are disconnected.
        /// While this has its default, it follows node.memory_bytes.
        unsent_bytes_max: usize = 256 << 20, allowed 1..;

        /// Memory for batches that are larger than the fetch response for which a consumer has room.
        large_batch_bytes_max: usize = 256 << 20, allowed 1.., internal: true;

        /// Memory for the states of idempotent producers in all replicas.
        producer_bytes_max: usize = 400 << 20, allowed 1 << 12.., internal: true;

        /// Memory for the samples of the lag of groups.
        lag_bytes_max: usize = 256 << 20, allowed 1.., internal: true;

        /// Maximum number of partitions per request.
        partitions_per_request_max: usize = 10_000, allowed 1..;

        /// Maximum number of consumer groups per partition of __consumer_offsets, so a cluster can have this number
        /// times broker.offsets_topic_partitions. Beyond it, new groups are rejected, and existing ones keep working.
        /// Beyond half of it, the user that holds the most loses groups that have been unused for seven days.
        groups_per_coordinator_max: usize = 50_000, allowed 1..;

        /// Maximum number of transactional ids per partition of __transaction_state, so a cluster can have this number
        /// times broker.transaction_topic_partitions. Idle ids count until they expire. Beyond it, new ids are
        /// rejected, and existing ones keep working.
        transactional_ids_per_coordinator_max: usize = 200_000, allowed 1..;

        /// Maximum estimated memory of the groups in one partition of __consumer_offsets, and of the transactional ids
        /// in one partition of __transaction_state. Beyond it, requests that add offsets, members or metadata are
        /// rejected, and others keep working.
        /// While this has its default, it follows node.memory_bytes.
        bytes_per_coordinator_max: usize = 256 << 20, allowed 1..;

        /// A lower limit than bytes_per_coordinator_max for the partitions of __transaction_state.
        bytes_per_transaction_coordinator_max: usize = 256 << 20, allowed 1.., internal: true;

        /// Memory for the batches from which queues deliver records.
        share_batch_bytes_max: usize = 128 << 20, allowed 1.., internal: true;

        /// Maximum number of share sessions per broker. A queue worker has one at each broker that leads some of its
        /// partitions. Beyond it, new sessions are rejected.
        share_sessions_max: usize = 10_000, allowed 1..;

        /// Maximum number of share partitions per broker: a partition counts once for each queue that reads it. Beyond
        /// it, workers get no records of further partitions, until others have been without workers for a minute.
        /// While this has its default, it follows node.memory_bytes.
        share_partitions_max: usize = 50_000, allowed 1..;

        /// Memory limit for the unfinished records of one queue. It applies separately to the partitions that a broker
        /// leads and to the groups that it coordinates. Half of the memory of other queues is charged too, so all
        /// queues together use less than twice this limit. Beyond it, the queue reads no further ahead than its locks
        /// need.
        /// While this has its default, it follows node.memory_bytes.
        share_state_bytes_max: usize = 256 << 20, allowed 1..;

        /// Maximum wait time that a request can specify.
        wait_ms_max: u32 = 5 * 60 * 1000, allowed 1.., internal: true;

        /// Maximum decompressed size of the batches of one produce request, during validation.
        decompressed_bytes_max: usize = 64 << 20, allowed 1..;

        /// A peer that does not respond to a ping within this time is disconnected.
        keepalive_ms: u64 = 10_000, allowed 1.., internal: true;

        /// Timeout for a new connection to send its first request and, if required, to authenticate.
        handshake_ms: u64 = 10_000, allowed 1..;
    }

    /// Limits of the gRPC service Records, which each broker offers to gRPC clients.
    [gateway] GatewayLimits {
        /// Maximum concurrent unary calls. One client can use three quarters of what other clients leave free. Further
        /// calls fail with THROTTLED.
        calls_max: usize = 1024, allowed 1..;

        /// Maximum open streams, shared among clients like calls_max. Streams of unauthorized clients do not count.
        streams_max: usize = 1024, allowed 1..;

        /// Timeout for a publish stream to send an authorized request, if its client has no write permission on any
        /// topic when the stream opens.
        unauthorized_stream_timeout_ms: u64 = 10_000, allowed 1.., internal: true;

        /// Maximum size of a gRPC message from a client.
        message_bytes_max: usize = 16 << 20, allowed 1..;

        /// Maximum number of records per publish request. Each record header also counts against this limit. This also
        /// keeps the response below 4 MiB, the default limit of gRPC clients.
        records_max: usize = 100_000, allowed 1..=100_000;

        /// Memory for open streams and for publishers with an id. Each takes more for each of its partitions. Beyond a
        /// user's share, idle publishers are closed, and then further streams and publishers fail with THROTTLED.
        /// While this has its default, it follows node.memory_bytes.
        session_bytes_max: usize = 512 << 20, allowed 1..;

        /// Memory for decoded publish requests.
        request_bytes_max: usize = 512 << 20, allowed 1.., internal: true;

        /// Memory for the batches that all Read, Subscribe and Work streams have fetched. They get as much again for
        /// decompressed records and unsent responses. A user that has three quarters of what others leave reads only
        /// 64 KiB at a time.
        /// While this has its default, it follows node.memory_bytes.
        read_bytes_max: usize = 256 << 20, allowed 1..;

        /// Maximum bytes of buffered records for each acks level, shared among users like read_bytes_max. Beyond it,
        /// publishing blocks.
        /// While this has its default, it follows node.memory_bytes.
        publish_bytes_max: usize = 32 << 20, allowed 1..;

        /// Maximum in-flight requests per publish stream. Beyond it, the broker applies backpressure.
        stream_requests_max: usize = 256, allowed 1.., internal: true;

        /// Maximum number of publishers with an id whose producers are kept open. A new publisher evicts the least
        /// recently used one.
        publishers_max: usize = 1000, allowed 1..;

        /// Bytes of records that are prefetched per reader. A single fetch may exceed this.
        prefetch_bytes: usize = 2 << 20, allowed 1.., internal: true;

        /// Target size of a response: no records are added beyond it. A response has at least one record.
        response_bytes: usize = 256 << 10, allowed 1.., internal: true;

        /// Maximum number of records that one queue worker can hold, whatever its credit.
        work_records_max: usize = 1000, allowed 1..=100_000;
    }

    /// The web console. node.console_listen has its address.
    [console] ConsoleSettings {
        /// The name of the cluster on each page, such as production. Empty: the cluster id.
        cluster_name: Option<String> = None;

        /// Additional host names that are allowed for a console without TLS and login. IP addresses, localhost and the
        /// broker's advertised names always work. Other names are rejected, to prevent DNS rebinding.
        allowed_hosts: Vec<String> = Vec::new();

        /// true: the console changes nothing, whatever the ACLs allow.
        read_only: bool = false;

        /// The address of a Confluent-compatible schema registry, as in https://registry:8081. The console decodes
        /// Avro, Protobuf and JSON with its schemas. Empty: none.
        schema_registry: Option<String> = None;

        /// A file with NAME:PASSWORD for the schema registry, whose address must then begin with https://. Empty: no
        /// authentication.
        schema_registry_credentials_file: Option<PathBuf> = None;

        /// The CA (PEM) of the schema registry's certificate. Empty: the CAs that the operating system trusts.
        schema_registry_ca: Option<PathBuf> = None;

        /// A directory with .proto files, for Protobuf without a schema registry. Viewers choose a message of these
        /// files. They are read when the server starts. Empty: none.
        proto_dir: Option<PathBuf> = None;
    }

    /// The bucket for tiered storage and backups. All brokers of a cluster need the same one. Credentials come from the
    /// environment (AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY), a web identity or the instance.
    [tier] TierSettings {
        /// s3://BUCKET/PREFIX, or file:///DIRECTORY for a directory that all brokers share. Empty: topics can't be
        /// tiered or backed up. gs:// and az:// name a bucket of Google or Azure, and are untested.
        bucket: Option<String> = None;

        /// The URL of an S3-compatible server, such as `https://minio.example.org:9000`. Empty: AWS.
        endpoint: Option<String> = None;

        /// The bucket's region. Empty: AWS_REGION, or us-east-1.
        region: Option<String> = None;

        /// The CA (PEM) of the server's certificate. Empty: the system's trusted CAs.
        ca: Option<PathBuf> = None;

        /// The broker writes and deletes nothing in the bucket, and needs only read permission. Use it to rehearse a
        /// restore, or for a clone of a cluster. New records stay on local disks, and are not backed up.
        read_only: bool = false;

        /// A request to the object store fails after this time without progress. An upload of several MiB gets up to
        /// four times as long, because the network buffers it.
        timeout_ms: u64 = 30_000, allowed 100..;

        /// Target object size: a partition uploads an object once this many bytes are pending.
        object_bytes: u64 = 256 << 20, allowed 1..=16 << 30;

        /// Upload interval of a partition with less than object_bytes pending. A restore loses the records of this
        /// interval.
        upload_interval_ms: u64 = 900_000, allowed 100..;

        /// Size of the in-memory cache for records that are read from the bucket.
        /// While this has its default, it follows node.memory_bytes.
        cache_bytes: u64 = 64 << 20, allowed 4 << 20..;

        /// Delay before expired objects are deleted from the bucket, for readers that have yet to learn of the expiry.
        delete_delay_ms: u64 = 600_000;

        /// Interval at which leaders download and verify all objects of their tiered partitions. A lost one is uploaded
        /// again if the leader has its records. The store may bill this traffic. 0: never.
        scrub_interval_ms: u64 = 604_800_000;

        /// Retention of a deleted topic's objects in the bucket, so that it can be restored.
        deleted_topics_keep_ms: u64 = 86_400_000;

        /// The interval at which the catalog is uploaded: topics, configs, ACLs, quotas and the offsets of groups.
        catalog_interval_ms: u64 = 300_000, allowed 100..;

        /// Whether the catalog includes the users' SCRAM credentials. Anyone who can read them can guess passwords
        /// offline.
        catalog_credentials: bool = false;

        /// The interval at which a topic with backup.enable=true is uploaded, if it has changed.
        snapshot_interval_ms: u64 = 21_600_000, allowed 100..;
    }

    /// Mirrors, which copy topics and groups from another cluster.
    [mirror] MirrorSettings {
        /// The directory in which the file NAME.toml has the address and the credentials of the source of mirror NAME.
        /// All brokers need the same files. Empty: no mirror can be created.
        sources_dir: Option<PathBuf> = None;

        /// The interval at which a mirror looks for new topics, partitions and configs, and copies the offsets of
        /// groups. After a fail-over, groups repeat the records of this interval.
        refresh_interval_ms: u64 = 5_000, allowed 100..;
    }

    /// Distributed tracing. A broker exports request traces to an OpenTelemetry collector.
    [tracing] TracingSettings {
        /// The collector's OTLP/gRPC endpoint, usually on port 4317. The connection has no TLS, so run a collector on
        /// each machine, which can forward the traces over TLS. Empty: tracing is disabled.
        otlp_endpoint: Option<HostPort> = None;

        /// Requests that take at least this time are always traced. 0: all requests.
        slow_ms: u64 = 500;

        /// Fraction of the other requests that are sampled, from 0 to 1. Requests that belong to a client's trace are
        /// traced too.
        sample_ratio: Ratio = Ratio::from_millionths(1_000);
    }

    /// The log, on standard error.
    [log] LogSettings {
        /// error, warn, info, debug or trace; or directives, as in "info,highwater_broker=debug".
        level: LogFilter = LogFilter("info".to_owned());

        /// text (human-readable) or json (one object per line).
        format: LogFormat = LogFormat::Text;
    }
}
