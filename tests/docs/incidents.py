"""Stages the incidents that docs/runbooks resolves. Each function leaves its machines as an operator finds them."""

import json
import shutil
import subprocess
import time
from collections import namedtuple

from machines import HERE, Skipped
from stand_ins import DROP_IN

Incident = namedtuple("Incident", "page stage")
INCIDENTS = {}
CONTROLLER_ONLY = "HIGHWATER_NODE_ROLES=controller"


def incident(page=None):
    """Registers a function under its name, with dashes. Its runbook has the same name, unless `page` names another."""

    def register(stage):
        name = stage.__name__.replace("_", "-")
        INCIDENTS[name] = Incident(page or name, stage)
        return stage

    return register


def end_brokers(machines, *numbers, cleanly=False):
    """Ends brokers one after the other, each once the controllers have noticed the one before. Controllers restart."""
    for number in numbers:
        fenced = machines.run("cat $MACHINES/hw-*/journal").count("fencing the broker")
        (machines.stop if cleanly else machines.kill)(number)
        if "controller" in machines.nodes[number].config:
            machines.systemctl(f"set-environment {CONTROLLER_ONLY}", [number])
            machines.start(number)
            machines.systemctl("unset-environment HIGHWATER_NODE_ROLES", [number])
        machines.wait("cat $MACHINES/hw-*/journal", lambda log, n=fenced: log.count("fencing the broker") > n)


def corrupt(machines, number, value):
    """Changes a record of `orders` on a stopped broker."""
    (segment,) = machines.log_directory(number).glob("*.log")
    assert value in segment.read_bytes()
    segment.write_bytes(segment.read_bytes().replace(value, value.upper()))


def wait_until_healthy(machines):
    machines.run("highwater cluster health --wait --timeout 90")


def elect_an_old_snapshot(machines):
    """All brokers crash. Broker 1 returns alone, with a snapshot that has 10 of 20 records, and leads after a wait."""
    machines.boot("unclean.leader.election=balanced")
    machines.copy(machines.data(1), machines.scratch / "snapshot")
    machines.write()
    end_brokers(machines, 3, 2, 1)
    machines.stop(1)
    machines.copy(machines.scratch / "snapshot", machines.data(1))
    machines.start(1)
    machines.wait("highwater explain --output json", "unclean_election")


@incident()
def quarantined_log(machines):
    machines.install(controller={"replica_wait_ms": 2000})
    elect_an_old_snapshot(machines)
    machines.systemctl("restart highwater", [2, 3])
    wait_until_healthy(machines)


@incident()
def unclean_election(machines):
    machines.install(dedicated_controller=True, controller={"replica_wait_ms": 2000})
    elect_an_old_snapshot(machines)


@incident()
def restore_controllers(machines):
    machines.install()
    machines.boot()
    machines.stop(1)
    machines.copy(machines.data(1, "controller"), machines.root(1) / "var/backups/highwater-controller")
    machines.start(1)
    wait_until_healthy(machines)
    machines.write()
    machines.kill(1, 2, 3)
    for number in 1, 2, 3:
        shutil.rmtree(machines.data(number, "controller"))
    machines.start(1, 2, 3)


@incident()
def rebuild_quorum(machines):
    machines.install()
    machines.boot()
    machines.kill(2, 3)
    for number in 2, 3:
        shutil.rmtree(machines.data(number, "controller"))
    machines.start(2, 3)


@incident()
def disk_full(machines):
    machines.install(1, broker={"disk_reserve_bytes": "16MiB"})
    machines.data(1).mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", machines.data(1)]
    if subprocess.run(mount, capture_output=True).returncode != 0:
        raise Skipped("mounting a small file system needs root")
    machines.callback(subprocess.run, ["umount", "--lazy", machines.data(1)])
    machines.boot()
    machines.run("highwater topic create clicks --config segment.bytes=1048576")
    machines.run("head -c 13000000 /dev/zero | tr '\\0' x | fold -w 100000 | highwater produce clicks --timeout 90")
    # Records alone would stop right at the reserve, where the disk is full only now and then.
    (machines.data(1) / "ballast").write_bytes(bytes(shutil.disk_usage(machines.data(1)).free - 15 * 2**20))


@incident()
def slow_broker(machines):
    machines.install(dedicated_controller=True)
    machines.nodes[2].configure("broker", sync_time_max_ms=500)
    machines.preload(2, HERE.parent / "progress/slow_sync.c")
    machines.boot(replicas=[1, 3])
    machines.run("highwater topic move orders --partition 0 --to 1,2,3")
    machines.wait_for_partition(lambda partition: len(partition["isr"]) == 3)
    (machines.root(2) / "sync-delay-ms").write_text("1500")
    machines.by_hand(f"rm -f {machines.root(2)}/sync-delay-ms")
    machines.write()


@incident()
def broker_isolated(machines):
    machines.install(dedicated_controller=True)
    machines.preload(3)
    machines.boot()
    (machines.root(3) / "no-network").touch()
    machines.by_hand(f"rm -f {machines.root(3)}/no-network")
    # The fault prevents only new connections.
    machines.systemctl("restart highwater", [4])


@incident()
def broker_down(machines):
    machines.install(dedicated_controller=True)
    machines.boot()
    end_brokers(machines, 3, 2)


@incident()
def partition_offline(machines):
    machines.install(dedicated_controller=True)
    machines.boot()
    end_brokers(machines, 3)
    machines.write()
    end_brokers(machines, 2, 1)
    machines.start(3)


@incident()
def replicas_lost(machines):
    partition_offline(machines)
    for number in 1, 2:
        shutil.rmtree(machines.data(number))
    machines.start(1, 2)
    # Only broker 3 has a log, and it was down during the second write.
    del machines.acknowledged[10:]


@incident()
def safety_check_failed(machines):
    """The leader's directory of one partition is replaced by an older one, which a clean shutdown hides."""
    machines.install(dedicated_controller=True)
    machines.boot("min.insync.replicas=1", replicas=[1, 2])
    end_brokers(machines, 1, cleanly=True)
    machines.copy(machines.log_directory(1), machines.scratch / "older")
    machines.start(1)
    wait_until_healthy(machines)
    machines.write()
    end_brokers(machines, 1, cleanly=True)
    machines.start(1)
    wait_until_healthy(machines)
    end_brokers(machines, 2, 1, cleanly=True)
    machines.copy(machines.scratch / "older", machines.log_directory(1))
    machines.start(1)
    machines.wait_for_partition(lambda partition: partition["leader"] == 1)
    machines.start(2)


@incident()
def replace_disk(machines):
    machines.install(dedicated_controller=True, broker={"scrub_interval_ms": 2000})
    machines.boot()
    machines.write()
    machines.stop(2)
    corrupt(machines, 2, b"order-3")
    machines.start(2)
    machines.by_hand(f"rm -r {machines.data(2)}")


@incident()
def log_not_opened(machines):
    machines.install(dedicated_controller=True)
    machines.boot()
    machines.stop(2)
    # Root ignores permissions, so a directory takes the place of the log's checkpoint.
    checkpoint = machines.log_directory(2) / "checkpoint"
    checkpoint.rename(machines.scratch / "checkpoint")
    checkpoint.mkdir()
    machines.by_hand(f"rmdir {checkpoint}; mv {machines.scratch}/checkpoint {checkpoint}")
    machines.start(2)


@incident()
def disk_not_mounted(machines):
    machines.install(dedicated_controller=True)
    machines.boot(replicas=[2])
    machines.stop(2)
    machines.data(2).rename(machines.root(2) / "unmounted-disk")
    machines.start(2)


@incident("incomplete-data-directory")
def journal_missing(machines):
    machines.install(dedicated_controller=True)
    machines.boot()
    machines.kill(2)
    (machines.data(2) / "journal").unlink()
    machines.write()
    machines.start(2)


@incident("incomplete-data-directory")
def old_snapshot(machines):
    machines.install(dedicated_controller=True)
    machines.boot()
    machines.stop(2)
    machines.copy(machines.data(2), machines.scratch / "snapshot")
    machines.start(2)
    wait_until_healthy(machines)
    machines.write()
    machines.stop(2)
    machines.copy(machines.scratch / "snapshot", machines.data(2))
    machines.start(2)


def corrupt_every_replica(machines, *topic_configs):
    """Corrupts the second of three batches, whose records the runbook discards."""
    machines.boot(*topic_configs)
    machines.write()
    machines.write()
    brokers = [number for number, node in machines.nodes.items() if "broker" in node.config]
    machines.stop(*reversed(brokers))
    for number in brokers:
        corrupt(machines, number, b"order-15")
    machines.start(*brokers)
    del machines.acknowledged[10:20]


@incident()
def corrupt_records(machines):
    machines.install(1, broker={"scrub_interval_ms": 2000})
    corrupt_every_replica(machines)


@incident()
def corrupt_compacted_topic(machines):
    machines.install(dedicated_controller=True, broker={"scrub_interval_ms": 2000})
    corrupt_every_replica(machines, "cleanup.policy=compact")


@incident()
def no_active_controller(machines):
    machines.install()
    machines.boot()
    machines.kill(2, 3)


@incident()
def replace_controller(machines):
    machines.install()
    machines.boot()
    machines.stop(3)
    (machines.data(3, "controller") / "metadata/db").write_bytes(b"")
    machines.start(3)


@incident()
def deletion_paused(machines):
    machines.install(1)
    machines.boot()
    machines.run("highwater cluster config set log.deletion.paused=true")
    machines.run("highwater topic alter orders --config retention.ms=1000 --yes")


@incident()
def new_addresses(machines):
    def move(old, new):
        machines.run(f"sed -i s/{old}:/{new}:/g $MACHINES/hw-*/etc/highwater/highwater.toml")

    machines.install(security={"insecure": True})
    bootstrap = machines.variables["HIGHWATER_BOOTSTRAP"]
    move("127.0.0.1", "127.0.0.2")
    machines.variables["HIGHWATER_BOOTSTRAP"] = bootstrap.replace("127.0.0.1", "127.0.0.2")
    machines.boot()
    machines.kill(1, 2, 3)
    # An interface can't lose a loopback address, so the files get an address that no interface has.
    move("127.0.0.2", "192.0.2.1")
    machines.variables["HIGHWATER_BOOTSTRAP"] = bootstrap
    machines.start(1, 2, 3)


@incident()
def clock_skew(machines):
    machines.install(dedicated_controller=True)
    machines.preload(2)
    machines.boot()
    (machines.root(2) / "clock-360-days-behind").touch()


def secure(machines):
    """Configures one node with TLS and access control. The operator's directory `certificates` has the CAs."""
    machines.install(1)
    machines.run("highwater certificates --dir certificates --node 1@127.0.0.1 --user admin")
    issued, etc = machines.directory / "certificates", machines.nodes[1].directory
    files = {"certificate": "node.pem", "certificate_key": "node.key", "cluster_ca": "cluster-ca.pem"}
    files["client_ca"] = "clients-ca.pem"
    for name in files.values():
        shutil.copy(issued / name.replace("node", "node-1"), etc / name)
    paths = {setting: str(etc / name) for setting, name in files.items()}
    machines.nodes[1].configure("security", protocols=["DEFAULT:SASL_SSL"], super_users=["User:admin"], **paths)
    machines.variables |= {
        "HIGHWATER_TLS_CA": str(issued / "cluster-ca.pem"),
        "HIGHWATER_TLS_CERTIFICATE": str(issued / "user-admin.pem"),
        "HIGHWATER_TLS_KEY": str(issued / "user-admin.key"),
    }


@incident("renew-certificate")
def certificate_expiring(machines):
    secure(machines)
    machines.run(f"""
        mkdir $MACHINES/past && cp certificates/cluster-ca.* $MACHINES/past && cd $MACHINES/past
        touch clock-360-days-behind
        LD_PRELOAD={machines.preload(1)} highwater certificates --dir . --node 1@127.0.0.1
        for kind in pem key; do cp node-1.$kind $MACHINES/hw-1/etc/highwater/node.$kind; done
    """)
    machines.boot()


@incident("renew-certificate")
def certificate_without_its_key(machines):
    secure(machines)
    machines.boot()
    shutil.copy(machines.directory / "certificates/user-admin.key", machines.nodes[1].directory / "node.key")


@incident()
def locked_out(machines):
    secure(machines)
    machines.boot()
    machines.verifier = dict(machines.variables)
    for name in "HIGHWATER_TLS_CERTIFICATE", "HIGHWATER_TLS_KEY":
        del machines.variables[name]

    machines.variables |= {"HIGHWATER_USER": "admin", "HIGHWATER_PASSWORD": "a password that nobody has set"}


@incident("limit-reached")
def too_many_partitions(machines):
    machines.install(1, controller={"cluster_partitions_max": 50})
    machines.boot()


@incident("limit-reached")
def too_many_open_files(machines):
    machines.install(1)
    (machines.root(1) / DROP_IN).parent.mkdir(parents=True)
    (machines.root(1) / DROP_IN).write_text("[Service]\nLimitNOFILE=256\n")
    machines.boot()


@incident("limit-reached")
def too_many_groups(machines):
    machines.install(1, limits={"groups_per_coordinator_max": 1})
    machines.boot()
    machines.run("highwater consume orders --group test-4711 --max 1")


@incident()
def erase_record(machines):
    machines.install(1, broker={"compaction_interval_ms": 500})
    machines.boot("cleanup.policy=compact")
    machines.run("highwater produce orders --key customer-7 --value ann@example.org")
    machines.erased = ["ann@example.org"]


def in_background(machines, script):
    """Runs a client until the machines are removed."""
    options = {"env": machines.env, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    process = machines.enter_context(subprocess.Popen(["bash", "-c", f"exec {script}"], **options))
    machines.callback(process.kill)
    return process


@incident()
def group_stalled(machines):
    machines.install(1, broker={"progress_time_max_ms": 2000, "group_session_timeout_ms": 1_800_000})
    machines.boot()
    member = in_background(machines, "highwater consume orders --group billing --instance-id billing-1")
    machines.wait("highwater group describe billing --output json | jq '[.. | .lag? | numbers] | max'", "0\n".__eq__)
    member.kill()
    machines.write()
    in_background(machines, "highwater consume orders --group billing --instance-id billing-2")


@incident()
def records_unread(machines):
    machines.install(1, broker={"progress_time_max_ms": 2000})
    machines.boot()
    machines.run("highwater consume orders --group billing --max 2")
    machines.run("highwater topic delete-records orders --partition 0 --before 5")
    del machines.acknowledged[:5]


@incident()
def queue_stalled(machines):
    machines.install(1, broker={"progress_time_max_ms": 2000})
    machines.boot()
    machines.run("highwater queue create charges --topic orders")
    machines.run("highwater queue work charges --max 2")
    machines.run("printf '#!/bin/sh\\ncat >> charged\\n' > charge.sh; chmod +x charge.sh")
    machines.write()


@incident()
def requests_rejected(machines):
    machines.install(1)
    machines.boot()
    record = {"value": "order-from-the-future", "timestamp_ms": int(time.time() + 86_400) * 1000}
    (machines.directory / "rejected.jsonl").write_text(json.dumps(record) + "\n")
    machines.attempt("highwater produce orders --format json --file rejected.jsonl")
    machines.acknowledged.append(record["value"])


@incident()
def bucket_failing(machines):
    bucket = machines.scratch / "bucket"
    bucket.mkdir()
    machines.install(1, tier={"bucket": f"file://{bucket}", "upload_interval_ms": 1000, "catalog_interval_ms": 1000})
    machines.boot("remote.storage.enable=true")
    machines.run("highwater tier flush")
    bucket.rename(machines.scratch / "bucket-away")
    bucket.touch()
    machines.by_hand(f"rm {bucket}; mv {machines.scratch}/bucket-away {bucket}")
    machines.write()


@incident()
def mirror_failing(machines):
    """The source hw-9 is a cluster of its own. Its topic is deleted and created again, which stops the mirror."""
    sources = machines.scratch / "sources"
    sources.mkdir()
    machines.install(1, mirror={"sources_dir": str(sources), "refresh_interval_ms": 500})
    machines.boot()
    address = f"127.0.0.1:{machines.nodes[1].port + 1}"
    source = machines.add_node(9, ["controller", "broker"])
    source.configure("controller", listen="127.0.0.1:0", data_dir=str(machines.data(9, "controller")))
    source.configure("broker", listen=address, data_dirs=[str(machines.data(9))], journal_bytes="1MiB")
    machines.start(9)
    (sources / "old.toml").write_text(f'bootstrap = ["{address}"]\n')
    machines.wait_until_online([1], f"-b {address}")
    create = f"highwater topic create payments -b {address}; seq 5 | highwater produce payments -b {address}"
    machines.run(f"{create}; highwater mirror create old --wait")
    machines.run(f"highwater topic delete payments --yes -b {address}; {create}")
