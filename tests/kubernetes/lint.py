"""Checks what the chart renders, also for values that sequence.py does not install.

HIGHWATER names the binary, and KUBE_TOOLS the environment with Helm.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import kubernetes_validate
import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/chart"
OLDEST_KUBERNETES = "1.28"
EVERYTHING = {
    "image": {"pullSecrets": ["registry"]},
    "brokers": {
        "rackFrom": "nodeLabel",
        "settings": {"broker.offsets_retention_ms": 604800000},
        "storage": {"className": "ssd"},
    },
    "external": {"enabled": True, "host": "192.0.2.1", "annotations": {"name": "kafka-{id}"}},
    "tier": {
        "bucket": "s3://records/prod",
        "endpoint": "https://s3.example.org",
        "region": "eu-west-1",
        "credentialsSecret": "s3",
        "caSecret": "s3-ca",
        "serviceAccountAnnotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/hw"},
    },
    "mirrorSourcesSecret": "sources",
    "monitoring": {"serviceMonitor": True, "alerts": True, "labels": {"release": "prometheus"}},
    "topics": [{"name": "orders", "partitions": 6, "replicationFactor": 3, "configs": {"retention.ms": 604800000}}],
    "users": [{"name": "billing", "passwordSecret": {"name": "billing"}, "acls": ["--producer --topic orders"]}],
}
VARIANTS = [
    {},
    EVERYTHING,
    {**EVERYTHING, "tls": {"source": "certManager"}, "ipv6": True},
    {"tls": {"source": "existing"}, "secrets": {"brokerTls": "mine"}, "controllers": {"replicas": 5}},
    {
        **EVERYTHING,
        "users": [],
        "tls": {"source": "none"},
        "external": {"enabled": True, "type": "LoadBalancer", "host": "k{id}", "port": 9094},
    },
]


def helm(*args, values, chart=CHART, kubernetes=OLDEST_KUBERNETES):
    command = [f"{os.environ['KUBE_TOOLS']}/bin/helm", *args, chart, "--kube-version", kubernetes, "--values", "-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, timeout=60)


def render(values, release="hw", namespace="streams", **options):
    """The objects of a release, by kind and name."""
    done = helm("template", release, "--namespace", namespace, values=values, **options)
    assert done.returncode == 0, done.stderr
    objects = filter(None, yaml.load_all(done.stdout, yaml.CSafeLoader))
    return {(found["kind"], found["metadata"]["name"]): found for found in objects}


RENDERED = [render(values) for values in VARIANTS]


def pod_of(objects, kind, name):
    return objects[kind, name]["spec"]["template"]["spec"]


def highwater(*args):
    return subprocess.run([os.environ["HIGHWATER"], *args], env={}, capture_output=True, text=True, timeout=60)


class TestChart:
    def test_helm_and_kubernetes_accept_all_variants(self):
        for values in VARIANTS:
            linted = helm("lint", "--strict", values=values)
            assert linted.returncode == 0, linted.stdout
        distinct = {json.dumps(found): found for objects in RENDERED for found in objects.values()}
        for found in distinct.values():
            if not re.match(r"cert-manager|monitoring", found["apiVersion"]):
                kubernetes_validate.validate(found, OLDEST_KUBERNETES, strict=True)

    def test_the_server_accepts_the_settings_of_all_variants(self):
        for objects in RENDERED:
            for name in ["hw-broker", "hw-controller"]:
                _, *flags = pod_of(objects, "StatefulSet", name)["containers"][0]["args"]
                checked = highwater(
                    "config",
                    "check",
                    "--offline",
                    "--config",
                    os.devnull,
                    *[flag.replace("$(NODE_ID)", "2") for flag in flags],
                )
                assert checked.returncode == 0, checked.stderr

    def test_the_binary_knows_the_commands_of_all_jobs(self):
        pods = [found["spec"]["template"]["spec"] for (kind, _), found in render(EVERYTHING).items() if kind == "Job"]
        assert len(pods) == 4
        for container in [container for pod in pods for container in pod["initContainers"] + pod["containers"]]:
            assert highwater(*container["args"], "--help").returncode == 0, container["args"]

    def test_a_hook_learns_of_all_users_and_acls_also_if_none_are_left(self):
        def arguments(objects):
            return next(it for it in pod_of(objects, "Job", "hw-setup")["initContainers"] if it["name"] == "users")[
                "args"
            ]

        command = ["kubernetes", "users", "hw-users"]
        named = ["--keep=billing", "--acl=--allow=User:billing --producer --topic orders"]
        assert [arguments(objects) for objects in RENDERED[:2]] == [command, command + named]
        assert "hw-users" in RENDERED[0]["Role", "hw-hooks"]["rules"][1]["resourceNames"]

    def test_wrong_values_are_rejected_with_a_reason(self):
        for values, reason in [
            ({"broker": {"replicas": 4}}, "broker"),
            ({"controllers": {"replicas": 2}}, "replicas"),
            ({"tier": {"bucket": "records"}}, "bucket"),
            ({"external": {"enabled": True}}, "external.host"),
            ({"external": {"enabled": True, "host": "kafka", "port": 9094}}, "external.host"),
            ({"external": {"enabled": True, "host": "kafka"}, "brokers": {"replicas": 10}}, "300910"),
            ({"external": {"enabled": True, "host": "kafka", "port": "909{id}"}}, "from 30000 to 32767"),
            ({"tls": {"source": "none"}, "users": EVERYTHING["users"]}, "users need TLS"),
            ({"external": {"enabled": True, "host": "kafka-{id}", "port": 30094}}, "a node port of its own"),
            ({"brokers": {"replicas": 1}}, "internal_topics_replication_factor"),
            ({"brokers": {"settings": {"controller.default_partitions": 3}}}, "move it to controllers.settings"),
            ({"controllers": {"settings": {"broker.cache_bytes": "1GiB"}}}, "move it to brokers.settings"),
            ({"users": [{**EVERYTHING["users"][0], "acls": ['--consumer --group "*"']}]}, "acls"),
        ]:
            assert reason in helm("template", "hw", values=values).stderr, values

    def test_a_hook_rejects_wrong_settings_before_anything_changes(self):
        def exit_codes(values):
            pod = pod_of(render(values), "Job", "hw-check")
            return {
                step["name"]: highwater(*step["args"]).returncode for step in pod["initContainers"] + pod["containers"]
            }

        assert exit_codes(EVERYTHING) == {"controller-settings": 0, "broker-settings": 0}
        for settings in [{"broker.cache_bytes": "much"}, {"broker.no_such_setting": 1}]:
            assert exit_codes({"brokers": {"settings": settings}}) == {"controller-settings": 0, "broker-settings": 2}
        assert exit_codes({"brokers": {"settings": {"broker.cache_bytes": "$(CACHE)"}}}) == {"controller-settings": 0}
        weights = {
            name: int(job["metadata"]["annotations"]["helm.sh/hook-weight"])
            for (kind, name), job in RENDERED[0].items()
            if kind == "Job"
        }
        assert weights["hw-check"] < min(weights["hw-scale"], weights["hw-secrets"])

    def test_names_that_look_like_booleans_or_numbers_stay_strings(self):
        for found in render(
            {"brokers": {"rackFrom": "nodeLabel"}, "secrets": {"metrics": "1"}}, release="no", namespace="123"
        ).values():
            kubernetes_validate.validate(found, OLDEST_KUBERNETES, strict=True)

    def test_a_subchart_needs_a_name_of_its_own_and_uses_it_everywhere(self):
        for values in VARIANTS[1:3]:
            assert render({**values, "fullnameOverride": "hw"}, release="shop") == render(values)
        with tempfile.TemporaryDirectory() as parent:
            shutil.copytree(CHART, f"{parent}/charts/highwater")
            Path(parent, "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
            assert "set fullnameOverride" in helm("template", "shop", values={}, chart=parent).stderr
            assert (
                helm("template", "shop", values={"highwater": {"fullnameOverride": "hw"}}, chart=parent).returncode == 0
            )

    def test_external_services_take_further_fields(self):
        fields = {"loadBalancerSourceRanges": ["192.0.2.0/24"], "loadBalancerIP": "192.0.2.1{id}"}
        spec = render({"external": {**VARIANTS[4]["external"], "serviceSpec": fields}})[
            "Service", "hw-broker-2-external"
        ]["spec"]
        assert spec == {
            **RENDERED[4]["Service", "hw-broker-2-external"]["spec"],
            **fields,
            "loadBalancerIP": "192.0.2.12",
        }

    def test_the_same_values_render_the_same_objects(self):
        assert render(EVERYTHING) == render(EVERYTHING)

    def test_scaling_changes_nothing_else_in_the_stateful_sets(self):
        three, four = render(EVERYTHING), render({**EVERYTHING, "brokers": {**EVERYTHING["brokers"], "replicas": 4}})
        three["StatefulSet", "hw-broker"]["spec"]["replicas"] = 4
        for name in ["hw-broker", "hw-controller"]:
            assert three["StatefulSet", name] == four["StatefulSet", name]

    def test_the_version_is_that_of_the_binary_and_is_in_no_immutable_field(self):
        version = highwater("--version").stdout.split()[1]
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        assert (chart["version"], chart["appVersion"]) == (version, version)
        spec = render({})["StatefulSet", "hw-broker"]["spec"]
        assert version not in json.dumps([spec["selector"], spec["volumeClaimTemplates"]])

    def test_pods_have_enough_time_to_stop(self):
        source = (ROOT / "crates/server/src/process.rs").read_text()
        shutdown_seconds = int(re.search(r"SHUTDOWN_MAX: Duration = Duration::from_secs\((\d+)\)", source)[1])
        pod = pod_of(render({}, kubernetes="1.30.0-eks-1"), "StatefulSet", "hw-broker")
        pause_seconds = pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"]
        assert pod["terminationGracePeriodSeconds"] > pause_seconds + shutdown_seconds
        # Older versions reject the action `sleep`.
        assert "lifecycle" not in pod_of(RENDERED[0], "StatefulSet", "hw-broker")["containers"][0]

    def test_pod_templates_are_merged_by_name(self):
        containers = [
            {"name": "highwater", "env": [{"name": "TZ", "value": "UTC"}], "livenessProbe": None},
            {"name": "sidecar"},
        ]
        objects = render(
            {
                "brokers": {"podTemplate": {"spec": {"containers": containers, "topologySpreadConstraints": []}}},
                "jobs": {"podTemplate": {"metadata": {"annotations": {"mesh": "off"}}}},
            }
        )
        pod, (original,) = (
            pod_of(objects, "StatefulSet", "hw-broker"),
            pod_of(render({}), "StatefulSet", "hw-broker")["containers"],
        )
        original["env"].append({"name": "TZ", "value": "UTC"})
        del original["livenessProbe"]
        assert (pod["containers"], pod["topologySpreadConstraints"]) == ([original, {"name": "sidecar"}], [])
        assert objects["Job", "hw-setup"]["spec"]["template"]["metadata"]["annotations"] == {"mesh": "off"}

    def test_the_container_of_the_jobs_template_applies_to_each_step(self):
        variable, mount = {"name": "TZ", "value": "UTC"}, {"name": "extra", "mountPath": "/extra"}
        first, volume = (
            {"name": "proxy", "image": "proxy", "restartPolicy": "Always"},
            {"name": "extra", "emptyDir": {}},
        )
        shared = {"name": "highwater", "env": [variable], "volumeMounts": [mount]}
        spec = {"containers": [shared], "initContainers": [first], "volumes": [volume]}
        objects = render({**EVERYTHING, "jobs": {"podTemplate": {"spec": spec}}})
        for name in ["hw-check", "hw-scale", "hw-secrets", "hw-setup"]:
            expected = json.loads(json.dumps(pod_of(RENDERED[1], "Job", name)))
            for step in expected["initContainers"] + expected["containers"]:
                step.update(env=[variable, *step.get("env", [])], volumeMounts=[mount, *step.get("volumeMounts", [])])
            expected.update(initContainers=[first, *expected["initContainers"]], volumes=[volume, *expected["volumes"]])
            assert pod_of(objects, "Job", name) == expected

    def test_additions_keep_the_data_volume_and_the_administrator(self):
        containers = [{"name": "highwater", "volumeMounts": [{"name": "data", "mountPath": "/tmp", "subPath": "tmp"}]}]
        brokers = {
            "podTemplate": {"spec": {"containers": containers}},
            "settings": {"security.super_users": ["User:ops"]},
        }
        (container,) = pod_of(render({"brokers": brokers}), "StatefulSet", "hw-broker")["containers"]
        assert [mount["mountPath"] for mount in container["volumeMounts"] if mount["name"] == "data"] == [
            "/data",
            "/tmp",
        ]
        assert "--security-super-users=User:admin,User:ops" in container["args"]

    def test_only_brokers_get_the_bucket_and_its_credentials(self):
        objects = render({"tier": EVERYTHING["tier"]})
        pod = pod_of(objects, "StatefulSet", "hw-broker")
        (container,) = pod["containers"]
        assert {"--tier-bucket=s3://records/prod", "--tier-ca=/tier-ca/ca.crt"} <= set(container["args"])
        assert container["envFrom"] == [{"secretRef": {"name": "s3"}}]
        assert (container["volumeMounts"][-1]["mountPath"], pod["volumes"][-1]["secret"]["secretName"]) == (
            "/tier-ca",
            "s3-ca",
        )
        account = objects["ServiceAccount", pod["serviceAccountName"]]
        assert account["metadata"]["annotations"] == EVERYTHING["tier"]["serviceAccountAnnotations"]
        assert "ClusterRole" not in [kind for kind, _ in objects]
        assert objects["StatefulSet", "hw-controller"] == RENDERED[0]["StatefulSet", "hw-controller"]

    def test_the_platform_can_choose_the_user(self):
        rendered = json.dumps(list(render({"podUser": dict.fromkeys(["runAsUser", "runAsGroup", "fsGroup"])}).values()))
        assert not re.search('"(runAsUser|runAsGroup|fsGroup)"', rendered)

    def test_cert_manager_gets_all_names_of_the_brokers(self):
        objects = render(VARIANTS[2])
        certificate = objects["Certificate", "hw-broker"]["spec"]
        assert certificate["uris"] == [f"highwater://broker/{number}" for number in (1, 2, 3)]
        assert certificate["ipAddresses"] == ["127.0.0.1", "192.0.2.1"]
        monitored = objects["ServiceMonitor", "hw-broker"]["spec"]["endpoints"][0]["tlsConfig"]["serverName"]
        assert {"hw.streams", "hw-broker-3.streams.svc", monitored} <= set(certificate["dnsNames"])
        assert ("Issuer", certificate["issuerRef"]["name"]) in objects
        assert (
            pod_of(objects, "StatefulSet", "hw-broker")["volumes"][0]["secret"]["secretName"]
            == certificate["secretName"]
        )

    def test_alerts_link_to_the_runbooks_in_the_given_repository(self):
        objects = render({"monitoring": {"alerts": True, "repositoryUrl": "https://git.example.org/main/"}})
        for group in objects["PrometheusRule", "hw"]["spec"]["groups"]:
            for rule in group["rules"]:
                assert re.search("^https://git.example.org/main/docs/runbooks/", rule["annotations"]["runbook_url"])

    def test_prometheus_gets_our_alerts_and_finds_each_pod_once(self):
        objects = render(EVERYTHING)
        assert objects["PrometheusRule", "hw"]["spec"] == yaml.safe_load(
            (ROOT / "deploy/prometheus/alerts.yml").read_text()
        )
        monitor = objects["ServiceMonitor", "hw-broker"]
        assert monitor["metadata"]["labels"]["release"] == "prometheus"
        labels = monitor["spec"]["selector"]["matchLabels"].items()
        services = [
            found
            for (kind, _), found in objects.items()
            if kind == "Service" and labels <= found["metadata"]["labels"].items()
        ]
        assert [port["name"] for service in services for port in service["spec"]["ports"]].count("metrics") == 1
