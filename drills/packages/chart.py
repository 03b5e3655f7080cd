#!/usr/bin/env python3
"""Installs the Helm chart on a real Kubernetes control plane, on loopback. No container runs.

Needs helm, kubectl, etcd and the Kubernetes servers on PATH: `drills/servers/tools install kube-apiserver helm`.
"""

import json
import os
import re
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[2]
BINARY = Path(os.environ.get("ANKUSA_BINARY", REPOSITORY / "target/debug/ankusa"))
FLEET = REPOSITORY / "docs/examples/kubernetes.yml"
PROFILE = '{"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [{"names": ["io_uring_setup"], "action": "SCMP_ACT_ALLOW"}]}\n'
TIMEOUT_S = 120
READY = [{"type": "Ready", "status": "True"}]

Object = dict[str, Any]


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


class Chart(unittest.TestCase):
    work: Path
    env: dict[str, str]

    @classmethod
    def shell(cls, script: str, stdin: str = "", **env: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-euc", script],
            check=False,
            cwd=cls.work,
            env=cls.env | env,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    @classmethod
    def check(cls, script: str, stdin: str = "", **env: str) -> str:
        done = cls.shell(script, stdin, **env)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    @classmethod
    def start(cls, command: str) -> subprocess.Popen[bytes]:
        with open(cls.work / "servers.log", "ab") as log:
            server = subprocess.Popen(
                ["sh", "-c", command], cwd=cls.work, env=cls.env, stdout=log, stderr=log
            )
        cls.addClassCleanup(server.wait)
        cls.addClassCleanup(server.kill)
        return server

    @classmethod
    def until(cls, script: str) -> None:
        end = time.monotonic() + TIMEOUT_S
        while cls.shell(script).returncode != 0:
            assert time.monotonic() < end, (cls.work / "servers.log").read_text()[-4000:]
            time.sleep(0.5)

    @classmethod
    def setUpClass(cls) -> None:
        cls.work = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        # A home of its own keeps the tools away from the user's clusters.
        cls.env = {"PATH": f"{BINARY.parent}:{os.environ['PATH']}", "HOME": str(cls.work)}
        (cls.work / "engine").symlink_to(REPOSITORY / "engine")
        (cls.work / "target/dist").mkdir(parents=True)
        (cls.work / "target/dist/ankusa-seccomp.json").write_text(PROFILE)
        (cls.work / "tokens").write_text("test-token,admin,admin,system:masters\n")
        cls.check("openssl genrsa -out key 2048")
        etcd, port = f"http://127.0.0.1:{free_port()}", free_port()
        cls.start(
            f"exec etcd --data-dir etcd --unsafe-no-fsync --listen-client-urls {etcd} --advertise-client-urls {etcd}"
            f" --listen-peer-urls http://127.0.0.1:{free_port()}"
        )
        cls.start(
            f"exec kube-apiserver --etcd-servers {etcd} --bind-address 127.0.0.1 --advertise-address 127.0.0.1"
            f" --secure-port {port} --cert-dir certs --token-auth-file tokens --endpoint-reconciler-type none"
            f" --service-account-key-file key --service-account-signing-key-file key"
            f" --service-account-issuer https://127.0.0.1:{port} --service-cluster-ip-range 10.0.0.0/24"
            " --disable-admission-plugins ServiceAccount"
        )
        cls.check(
            f"kubectl config set-cluster c --server https://127.0.0.1:{port} --certificate-authority certs/apiserver.crt"
            " --embed-certs=false; kubectl config set-credentials u --token test-token;"
            " kubectl config set-context c --cluster c --user u; kubectl config use-context c"
        )
        cls.until("kubectl get --raw /readyz && kubectl get namespace default kube-system")

    def get(self, what: str) -> Object:
        found: Object = json.loads(self.check(f"kubectl get {what} --output json"))
        return found

    def create_pod(self, namespace: str, template: Object) -> subprocess.CompletedProcess[str]:
        """Asks the API server whether it would create the pod that a controller makes of `template`."""
        spec = template["spec"]
        claim = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
        spec = spec | {"volumes": [*spec["volumes"], claim]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec}
        return self.shell(f"kubectl create -n {namespace} --dry-run=server -f -", json.dumps(pod))

    def effective_config(self, namespace: str, release: str, secrets: dict[str, str]) -> str:
        """What the node makes of the file and the variables of the release's second pod."""
        pod = self.get(f"-n {namespace} statefulset {release}")["spec"]["template"]["spec"]
        variables = {
            item["name"]: item.get("value", "").replace("$(POD_NAME)", f"{release}-1")
            for item in pod["containers"][0]["env"]
        }
        text = self.get(f"-n {namespace} configmap {release}")["data"]["ankusa.yml"]
        (self.work / "mounted.yml").write_text(text)
        script = "ankusa check-config --strict -c mounted.yml >&2; ankusa print-config -c mounted.yml"
        return self.check(script, **variables, **secrets)

    def test_the_manual_installs_one_node_and_its_profile(self) -> None:
        _, page = (REPOSITORY / "docs/operate/install.md").read_text().split("\n## Kubernetes\n")
        commands = page.split("```sh\n")[1].split("kubectl exec")[0]
        self.check(commands, IMAGE="localhost/ankusa", STRIPE_SECRET="whsec_0123456789abcdef")
        decode = "kubectl get secret ankusa -o go-template='{{index .data \"%s\" | base64decode}}'"
        secrets = {name: self.check(decode % name) for name in self.get("secret ankusa")["data"]}
        config = self.effective_config("default", "ankusa", secrets)
        self.assertEqual((self.work / "mounted.yml").read_text(), (self.work / "ankusa.yml").read_text())
        self.assertRegex(config, r"\nadmin:\n(  .*\n)*?  ip: \W?127.0.0.1")
        self.assertRegex(config, r"\nhttp:\n(  .*\n)*?  ip: \W?0.0.0.0")

        context = self.get("statefulset ankusa")["spec"]["template"]["spec"]["securityContext"]
        self.assertEqual(context["seccompProfile"], {"type": "RuntimeDefault"})
        self.assertEqual(self.get("daemonsets")["items"], [])
        self.assertTrue(self.get("service ankusa")["spec"]["publishNotReadyAddresses"])

        self.check(
            "helm upgrade ankusa engine/packaging/chart --reuse-values --set-file seccomp.profile=target/dist/ankusa-seccomp.json"
        )
        installer = self.get("daemonset default-ankusa-seccomp")["spec"]["template"]
        self.assertEqual(self.create_pod("default", installer).stderr, "")
        self.check("mkdir profile host")
        for name, text in self.get("configmap default-ankusa-seccomp")["data"].items():
            (self.work / "profile" / name).write_text(text)
        self.start(re.sub(r" /(profile|host)/", r" \1/", installer["spec"]["containers"][0]["command"][2]))
        node = self.get("statefulset ankusa")["spec"]["template"]
        name = node["spec"]["securityContext"]["seccompProfile"]["localhostProfile"]
        self.until(f"cmp host/{name} target/dist/ankusa-seccomp.json")

        self.check(
            "echo '# changed' >> ankusa.yml;"
            " helm upgrade ankusa engine/packaging/chart --reuse-values --set-file config=ankusa.yml"
        )
        self.assertNotEqual(self.get("statefulset ankusa")["spec"]["template"]["metadata"], node["metadata"])

    def test_a_fleet_is_accepted_in_a_restricted_namespace(self) -> None:
        self.check(
            "kubectl create namespace t; kubectl label namespace t pod-security.kubernetes.io/enforce=restricted;"
            f" helm install edge engine/packaging/chart -n t --set-file config={FLEET}"
            " --set-file seccomp.profile=target/dist/ankusa-seccomp.json"
            " --set replicas=3,envSecret=a,fileSecret=b,seccomp.namespace=kube-system,storage.className=nvme"
        )
        node = self.get("-n t statefulset edge")["spec"]["template"]
        self.assertEqual(self.create_pod("t", node).stderr, "")
        installer = self.get("-n kube-system daemonset t-edge-seccomp")["spec"]["template"]
        self.assertIn("violates PodSecurity", self.create_pod("t", installer).stderr)
        for selecting in ["service edge", "service edge-peers"]:
            self.assertEqual(self.get(f"-n t {selecting}")["spec"]["selector"], node["metadata"]["labels"])
        self.assertEqual(self.get("-n t pdb edge")["spec"]["selector"]["matchLabels"], node["metadata"]["labels"])
        names = re.findall(r"\$\{(\w+)\}", FLEET.read_text())
        config = self.effective_config("t", "edge", {name: f"{name.replace('_', '')}{'a1' * 30}"[:44] for name in names})
        self.assertRegex(config, r"node_id: \W?edge-1")
        self.assertRegex(config, r"\n  concurrency: \W?auto")
        self.assertIn("http://edge-1.edge-peers.t.svc:4002", config)

    def create(self, kind: str, name: str, **members: object) -> None:
        metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
        self.check("kubectl create -f -", json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata} | members))

    def add_host(self, name: str, *taints: Object) -> None:
        capacity = {"cpu": "16", "memory": "64Gi", "pods": "20"}
        self.create("Node", name, spec={"taints": taints}, status={"capacity": capacity, "conditions": READY})
        self.until(f"! kubectl get node {name} -o json | grep not-ready")

    def settle(self) -> list[Object]:
        """Acts as the kubelets until the three pods of `fleet` are current and ready, and returns them."""
        end = time.monotonic() + TIMEOUT_S
        while True:
            owner, budget, *pods = self.get("-n s statefulsets,pdb,pods")["items"]
            current = 0
            for pod in pods:
                name, revision = pod["metadata"]["name"], pod["metadata"]["labels"]["controller-revision-hash"]
                if "deletionTimestamp" in pod["metadata"]:
                    self.shell(f"kubectl delete -n s pod {name} --force --wait=false")
                elif pod["status"]["phase"] == "Running":
                    current += revision == owner["status"].get("updateRevision")
                elif "nodeName" in pod["spec"]:
                    status = json.dumps({"status": {"phase": "Running", "conditions": READY}})
                    self.shell(f"kubectl patch -n s pod {name} --subresource status -p '{status}'")
            is_observed = owner["status"].get("observedGeneration") == owner["metadata"]["generation"]
            if current == 3 and is_observed and budget["status"]["disruptionsAllowed"] == 1:
                return list(pods)
            assert time.monotonic() < end, [pod["status"] for pod in pods]
            time.sleep(0.5)

    def test_a_fleet_is_scheduled_upgraded_drained_and_resized(self) -> None:
        common = "--kubeconfig .kube/config --leader-elect=false --secure-port 0"
        self.start(f"exec kube-scheduler {common}")
        self.start(
            f"exec kube-controller-manager {common} --node-monitor-grace-period 1h --flex-volume-plugin-dir plugins"
            " --controllers statefulset,disruption,persistentvolume-binder,nodelifecycle,garbagecollector"
        )
        self.add_host("control", {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"})
        self.add_host("a")
        self.add_host("b")
        self.create("StorageClass", "disk", apiVersion="storage.k8s.io/v1", provisioner="test", allowVolumeExpansion=True)
        volume = {"storageClassName": "disk", "capacity": {"storage": "50Gi"}, "accessModes": ["ReadWriteOnce"]}
        for name in "xyz":
            self.create("PersistentVolume", name, spec=volume | {"csi": {"driver": "test", "volumeHandle": name}})
        upgrade = (
            "helm upgrade --install fleet engine/packaging/chart -n s --create-namespace --set-file config=fleet.yml"
            " --set replicas=3,seccomp.install=false,storage.className=disk"
        )
        self.check(f"cp {FLEET} fleet.yml; {upgrade}")
        first = self.settle()
        self.assertEqual({pod["spec"]["nodeName"] for pod in first}, {"a", "b"})

        self.add_host("c")
        self.check(f"echo '# changed' >> fleet.yml; {upgrade}")
        for old, new in zip(first, self.settle(), strict=True):
            self.assertNotEqual(old["metadata"]["annotations"], new["metadata"]["annotations"])

        self.check("kubectl cordon c")
        (evicted,) = (pod["metadata"]["name"] for pod in self.settle() if pod["spec"]["nodeName"] == "c")
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": evicted}})
        self.check(f"kubectl create --raw /api/v1/namespaces/s/pods/{evicted}/eviction -f -", eviction)
        drained = self.settle()
        self.assertEqual({pod["spec"]["nodeName"] for pod in drained}, {"a", "b"})

        upgrade += ",storage.size=80Gi"
        self.check(self.check(upgrade).split("The pods keep running.")[1])
        self.assertNotIn("WARNING", self.check(upgrade))
        self.assertEqual([pod["metadata"]["uid"] for pod in self.settle()], [pod["metadata"]["uid"] for pod in drained])
        claims = self.get("-n s pvc")["items"] + self.get("-n s statefulset fleet")["spec"]["volumeClaimTemplates"]
        self.assertEqual([claim["spec"]["resources"]["requests"]["storage"] for claim in claims], ["80Gi"] * 4)

    def test_pull_the_proxy_protocol_and_placement_values(self) -> None:
        (self.work / "proxied.yml").write_text(
            "http: { proxy_protocol: true, trusted_proxies: [127.0.0.0/8] }\npull: { port: 4100 }\n"
            "sources: { a: { verify: { type: stripe, secret: sixteen-byte-key }, sinks: [{ type: log }] } }\n"
        )
        rule = {"maxSkew": 2, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
        self.check(
            "helm install p engine/packaging/chart --set-file config=proxied.yml"
            f" --set seccomp.install=false,serviceAccountName=hooks --set-json 'topologySpreadConstraints={json.dumps([rule])}'"
        )
        owner = self.get("statefulset p")["spec"]
        pod = owner["template"]["spec"]
        self.assertEqual(pod["topologySpreadConstraints"], [rule | {"labelSelector": owner["selector"]}])
        self.assertEqual(pod["serviceAccountName"], "hooks")
        container, port = pod["containers"][0], self.get("service p-pull")["spec"]["ports"][0]
        self.assertIn({"name": port["targetPort"], "containerPort": 4100, "protocol": "TCP"}, container["ports"])
        self.assertRegex(self.effective_config("default", "p", {}), r"\npull:\n(  .*\n)*?  ip: \W?0.0.0.0")

        self.assertIn("tcpSocket", container["livenessProbe"])
        variables = " ".join(f"ANKUSA_{name}_PORT={free_port()}" for name in ["HTTP", "ADMIN", "PULL"])
        variables += " ANKUSA_HTTP_IP=127.0.0.1 ANKUSA_NODE_CORES=1 ANKUSA_WAL_ALLOW_UNSAFE_FILESYSTEM=true"
        probe = " ".join([variables, *container["readinessProbe"]["exec"]["command"][:-1], "proxied.yml"])
        node = self.start(f"exec env {variables} ANKUSA_NODE_DRAIN_MS=1m ankusa serve -c proxied.yml")
        self.until(probe)
        node.terminate()
        self.until(f"{probe} 2>&1 | grep 'answered 503'")

    def test_values_that_would_not_work_are_refused(self) -> None:
        for options, config, expected in [
            ("", "", "--set-file config="),
            (",replicas=2", "sources: {}", "requires fleet.shared"),
            ("", "fleet: { shared: true }", "requires admin.token"),
            ("", "admin: { token: ${TOKEN} }", "in quotes"),
            (",seccomp.install=true", "sources: {}", "seccomp.profile="),
            (",replica=3", "sources: {}", "replica"),
        ]:
            with self.subTest(expected):
                (self.work / "refused.yml").write_text(config)
                done = self.shell(
                    f"helm install x engine/packaging/chart --set-file config=refused.yml --set seccomp.install=false{options}"
                )
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(expected, done.stderr)


if __name__ == "__main__":
    unittest.main()
