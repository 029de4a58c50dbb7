"""Checks the files for deployment beyond their syntax.

What they refer to must exist, related settings must agree, and the limits that the documentation describes must be
there.

The environment variable HIGHWATER names the binary, which lists its settings and checks those that a file sets.
"""

import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
BINARY = os.environ["HIGHWATER"]
NOBODY = "65532"
METRICS_PORT = 9644


def highwater(*args, env=None):
    return subprocess.run([BINARY, *args], env=env or {}, capture_output=True, text=True, timeout=30)


def settings():
    """The environment variables that the binary supports."""
    printed = highwater("config", "print-default")
    assert printed.returncode == 0, printed.stderr
    return set(re.findall(r"\((HIGHWATER_\w+)\)", re.sub(r"\s*\n# ", " ", printed.stdout)))


SETTINGS = settings()
# The environment variables that commands read, and the server does not.
COMMAND_VARIABLES = set(re.findall(r"HIGHWATER_\w+", highwater("topic", "list", "--help").stdout))


def shutdown_seconds():
    """The longest time that the server takes to shut down."""
    source = (ROOT / "crates/server/src/process.rs").read_text()
    return int(re.search(r"SHUTDOWN_MAX: Duration = Duration::from_secs\((\d+)\)", source).group(1))


def seconds(text):
    return int(re.fullmatch(r"(\d+)s", text).group(1))


def image_settings():
    """The settings in the image. Both ways to build it must have the same ones."""
    lines = re.findall(r"^ENV (.+)$", (ROOT / "deploy/Dockerfile").read_text(), re.M)
    assert len(lines) == 2 and lines[0] == lines[1], lines
    return dict(item.split("=", 1) for item in lines[0].split())


def port_of(address):
    return int(address.rsplit(":", 1)[1])


def merge(base, override, key=None):
    """Applies an override file as Compose does, for the keys that our files use."""
    if isinstance(base, dict):
        return base | {name: merge(base.get(name), value, name) for name, value in override.items()}
    return base + override if base and key in ("volumes", "ports") else override


def assert_server_takes(env, what):
    """Checks that the binary supports each variable, and accepts them together."""
    ours = {name for name in env if name.startswith("HIGHWATER_")} - COMMAND_VARIABLES
    assert ours <= SETTINGS, f"{what} has settings that there are not"
    with tempfile.NamedTemporaryFile(suffix=".toml") as empty:
        checked = highwater("config", "check", "--config", empty.name, env={**image_settings(), **env})
    assert checked.returncode == 0, f"{what}: {checked.stderr}"


class TestImage:
    def test_both_ways_to_build_the_image_run_as_nobody(self):
        text = (ROOT / "deploy/Dockerfile").read_text()
        stages = [stage for stage in re.split(r"^FROM ", text, flags=re.M)[1:] if stage.startswith("scratch")]
        # That stage only exports a file.
        stages = [stage for stage in stages if not stage.startswith("scratch AS symbols")]
        assert len(stages) == 2
        for stage in stages:
            assert f"USER {NOBODY}:{NOBODY}\n" in stage
            assert 'ENTRYPOINT ["/highwater"]\n' in stage
            assert "VOLUME /data\n" in stage
        # The tests of containers build only the first stage.
        first, second = (stage[stage.index("USER") :].strip() for stage in stages)
        assert first == second

    def test_keeps_its_data_in_the_volume(self):
        for name, value in image_settings().items():
            if name.startswith("HIGHWATER_") and name != "HIGHWATER_CONTAINER":
                assert name in SETTINGS
                assert value.startswith("/data/"), f"{name}={value}"


class TestCompose:
    file = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
    services = file["services"]
    has_tls = False

    def nodes(self, role):
        return {
            name: it
            for name, it in self.services.items()
            if (it.get("environment") or {}).get("HIGHWATER_NODE_ROLES") == role
        }

    def test_there_are_three_nodes_of_each_kind_and_monitoring(self):
        assert (len(self.nodes("controller")), len(self.nodes("broker"))) == (3, 3)
        assert {"cli", "prometheus", "grafana"} <= set(self.services)
        assert self.services["cli"]["profiles"] == ["cli"]
        for name in ("prometheus", "grafana"):
            assert self.services[name]["profiles"] == ["observability"]

    def test_one_service_builds_the_image_at_each_start_and_none_pulls_it(self):
        assert [name for name, it in self.services.items() if "build" in it] == ["controller-1"]
        for name, service in self.services.items():
            if "HIGHWATER_IMAGE" in service["image"]:
                policy = "build" if "build" in service else "never"
                assert service["pull_policy"] == "${HIGHWATER_PULL_POLICY:-" + policy + "}", name

    def test_every_container_is_isolated_and_has_limits(self, subtests):
        for name, it in self.services.items():
            with subtests.test(name):
                assert it["read_only"] is True
                assert it["cap_drop"] == ["ALL"]
                assert it["security_opt"] == ["no-new-privileges:true"]
                assert "privileged" not in it
                assert it["user"].split(":")[0] not in ("", "0", "root")
                assert it["mem_limit"] and it["cpus"] and it["pids_limit"]
                assert it["logging"]["options"]["max-size"] and it["logging"]["options"]["max-file"]
                for port in it.get("ports", []):
                    assert port.startswith("127.0.0.1:"), f"{port} is open to other machines"

    def test_services_have_a_health_check_and_enough_time_to_stop(self, subtests):
        for name, it in self.services.items():
            if name in ("cli", "certificates"):
                continue  # These are commands, which end by themselves.
            with subtests.test(name):
                assert it["healthcheck"]["test"]
                assert it["restart"] == "unless-stopped"
                assert "stop_grace_period" in it
        for name, it in {**self.nodes("controller"), **self.nodes("broker")}.items():
            assert seconds(it["stop_grace_period"]) > shutdown_seconds(), name
            assert it["user"] == f"{NOBODY}:{NOBODY}"

    def test_the_server_takes_each_nodes_settings(self):
        for name, it in {**self.nodes("controller"), **self.nodes("broker")}.items():
            # Compose uses the default value if the variable is not set.
            def default(value):
                return re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", str(value))

            assert_server_takes({key: default(value) for key, value in it["environment"].items()}, name)

    def test_each_node_has_its_own_id_address_and_volume(self, subtests):
        for role in ("controller", "broker"):
            for name, it in self.nodes(role).items():
                with subtests.test(name):
                    env, upper = it["environment"], role.upper()
                    port = port_of(env[f"HIGHWATER_{upper}_LISTEN"])
                    assert name == f"{role}-{env[f'HIGHWATER_{upper}_ID']}"
                    assert env[f"HIGHWATER_{upper}_ADVERTISED"] == f"{name}:{port}"
                    assert it["healthcheck"]["test"] == ["CMD", "/highwater", "health", f"127.0.0.1:{port}"]
                    certificates = [f"{name}-certificates:/certificates:ro"] * self.has_tls
                    assert it["volumes"] == [f"{name}:/data"] + certificates
                    assert env["HIGHWATER_SECURITY_INSECURE"] == ("false" if self.has_tls else "true")
                    assert name in self.file["volumes"]
                    assert port_of(env["HIGHWATER_NODE_METRICS_LISTEN"]) == METRICS_PORT

    def test_brokers_know_the_controllers_and_the_command_line_knows_the_brokers(self):
        controllers = [f"controller-{n}:9093" for n in (1, 2, 3)]
        for it in self.nodes("broker").values():
            assert it["environment"]["HIGHWATER_BROKER_CONTROLLERS"].split(",") == controllers
            # Compose stops dependent services first. So brokers stop before the controllers, and can still hand over
            # their leadership.
            assert sorted(it["depends_on"]) == ["certificates"] * self.has_tls + sorted(self.nodes("controller"))
        bootstrap = self.services["cli"]["environment"]["HIGHWATER_BOOTSTRAP"].split(",")
        assert bootstrap == [f"{name}:9092" for name in self.nodes("broker")]
        assert set(self.services["cli"]["environment"]) <= COMMAND_VARIABLES

    def test_commands_exist(self):
        assert highwater("health", "--help").returncode == 0
        assert highwater("server", "--help").returncode == 0
        for it in {**self.nodes("controller"), **self.nodes("broker")}.values():
            assert it["command"] == ["server"]

    def prometheus_config(self):
        name = self.services["prometheus"]["command"][0].removeprefix("--config.file=/etc/prometheus/")
        return yaml.safe_load((ROOT / "deploy/prometheus" / name).read_text())

    def test_prometheus_scrapes_every_node_of_the_composition(self):
        config = self.prometheus_config()
        targets = [
            target for job in config["scrape_configs"] for some in job["static_configs"] for target in some["targets"]
        ]
        nodes = [
            name
            for name, it in self.services.items()
            if "HIGHWATER_NODE_METRICS_LISTEN" in (it.get("environment") or {})
        ]
        assert sorted(targets) == sorted(f"{name}:{METRICS_PORT}" for name in nodes)
        assert {job.get("scheme", "http") for job in config["scrape_configs"]} == {"https" if self.has_tls else "http"}


class TestComposeWithTls(TestCompose):
    file = merge(TestCompose.file, yaml.safe_load((ROOT / "deploy/compose.tls.yml").read_text()))
    services = file["services"]
    has_tls = True

    def start_certificates(self, root):
        """Runs the service `certificates`, with a directory below `root` for each volume. Returns the files that each
        other service then has, by their paths in its container."""
        it = self.services["certificates"]
        for volume, path in (mount.split(":") for mount in it["volumes"]):
            assert volume in self.file["volumes"]
            (root / volume).mkdir(exist_ok=True)
            link = root / "container" / path.lstrip("/")
            link.parent.mkdir(parents=True, exist_ok=True)
            if not link.exists():
                link.symlink_to(root / volume)
        words = it.get("entrypoint", ["/highwater"]) + it["command"].split()
        words = [re.sub(r"/(data|export)\b", rf"{root}/container/\1", word.replace("$$", "$")) for word in words]
        made = subprocess.run([word.replace("/highwater", BINARY) for word in words], capture_output=True, timeout=30)
        assert made.returncode == 0, made.stderr
        files = {name: {} for name in self.services if name != "certificates"}
        for name, found in files.items():
            for volume, path, *_ in (mount.split(":") for mount in self.services[name].get("volumes", [])):
                for file in (root / volume).glob("*"):
                    found[f"{path}/{file.name}"] = (file.read_bytes(), file.stat().st_mtime_ns)
        return files

    def test_the_first_start_makes_all_certificates_and_later_starts_keep_them(self):
        assert self.services["certificates"]["restart"] == "no"
        with tempfile.TemporaryDirectory() as directory:
            first = self.start_certificates(Path(directory))
            assert self.start_certificates(Path(directory)) == first
        for name, it in {**self.nodes("controller"), **self.nodes("broker"), "cli": self.services["cli"]}.items():
            files = {value for value in it["environment"].values() if str(value).startswith("/certificates/")}
            assert files <= set(first[name]), name
            if name != "cli":
                assert it["environment"]["HIGHWATER_SECURITY_CERTIFICATE"] == f"/certificates/{name}.pem"
                assert it["depends_on"]["certificates"] == {"condition": "service_completed_successfully"}
        assert {"/certificates/cluster-ca.pem", "/certificates/metrics.token"} <= set(first["prometheus"])

    def test_no_container_has_the_private_key_of_another(self):
        with tempfile.TemporaryDirectory() as directory:
            files = self.start_certificates(Path(directory))
        owners = {name: name for name in [*self.nodes("controller"), *self.nodes("broker")]} | {"cli": "user-admin"}
        for name, found in files.items():
            keys = [path for path, (content, _) in found.items() if b"PRIVATE KEY" in content]
            assert keys == ([f"/certificates/{owners[name]}.key"] if name in owners else []), name

    def test_prometheus_has_the_authority_and_the_token_of_the_nodes(self):
        config = self.prometheus_config()
        for job in config["scrape_configs"]:
            for target in job["static_configs"][0]["targets"]:
                node = self.services[target.split(":")[0]]
                env = node["environment"]
                assert (job["scheme"], env["HIGHWATER_NODE_METRICS_TLS"]) == ("https", "true")
                assert job["tls_config"] == {"ca_file": env["HIGHWATER_SECURITY_CLUSTER_CA"]}
                assert job["authorization"] == {"credentials_file": env["HIGHWATER_NODE_METRICS_TOKEN_FILE"]}
        prometheus = self.services["prometheus"]
        # Only the owner of the token and its group can read it.
        assert prometheus["group_add"] == [NOBODY]


class TestObservability:
    compose = TestCompose.services

    def test_mounted_files_exist_and_images_have_a_fixed_version(self):
        for name in ("prometheus", "grafana"):
            it = self.compose[name]
            assert re.search(r":v?\d+\.\d+\.\d+\}$", it["image"])
            for volume in it["volumes"]:
                source = volume.split(":")[0]
                if source.startswith("./"):
                    assert (ROOT / source).exists(), source
                    assert volume.endswith(":ro"), volume
                else:
                    assert source in TestCompose.file["volumes"]

    def test_grafana_finds_its_source_and_its_dashboard(self):
        mounts = dict(volume.split(":")[:2] for volume in self.compose["grafana"]["volumes"])
        mounts = {inside: outside for outside, inside in mounts.items()}
        provider = yaml.safe_load((ROOT / "deploy/grafana/provisioning/dashboards/highwater.yml").read_text())
        directory = provider["providers"][0]["options"]["path"]
        home = Path(self.compose["grafana"]["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"])
        assert str(home.parent) == directory
        dashboard = json.loads((ROOT / mounts[directory] / home.name).read_text())
        source = yaml.safe_load((ROOT / "deploy/grafana/provisioning/datasources/prometheus.yml").read_text())
        source = source["datasources"][0]
        assert source["url"] == "http://prometheus:9090"
        queries = [panel for panel in dashboard["panels"] if panel.get("targets")]
        assert queries
        for panel in queries:
            assert panel["datasource"]["uid"] == source["uid"], panel["title"]


class TestSystemd:
    unit = (ROOT / "deploy/systemd/highwater.service").read_text()

    def value(self, key):
        return re.findall(rf"^{key}=(.*)$", self.unit, re.M)[-1]

    def test_the_time_to_stop_is_longer_than_a_shutdown(self):
        assert int(self.value("TimeoutStopSec")) > shutdown_seconds()

    def test_the_broker_can_read_the_memory_and_the_kernel_version_in_proc(self):
        assert not re.search("^ProcSubset=", self.unit, re.M)

    def test_the_unit_runs_an_existing_command_as_a_user_that_is_created(self):
        command = self.value("ExecStart").split()
        assert command[:3] == ["/usr/bin/highwater", "server", "--config"]
        assert "--config" in highwater("server", "--help").stdout
        user = self.value("User")
        assert user != "root"
        assert f"\nu {user} " in (ROOT / "deploy/systemd/highwater.sysusers").read_text()

    def test_the_example_keeps_its_data_where_the_unit_may_write(self):
        config = (ROOT / "deploy/systemd/highwater.toml").read_text()
        directory = "/var/lib/" + self.value("StateDirectory") + "/"
        paths = re.findall(r'^data_dirs? = .*"(/[^"]+)"', config, re.M)
        assert len(paths) == 2
        for path in paths:
            assert path.startswith(directory), path

    def test_systemd_does_not_restart_a_server_with_a_wrong_configuration(self):
        with tempfile.NamedTemporaryFile(suffix=".toml") as wrong:
            wrong.write(b"[broker]\nid = true\n")
            wrong.flush()
            ended = highwater("server", "--config", wrong.name)
        assert str(ended.returncode) == self.value("RestartPreventExitStatus"), ended.stderr
