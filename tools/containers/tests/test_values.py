"""What the chart makes of its values."""

import re
import unittest

from engine import CONTAINERS, run
from scenarios.load import Failed

CHART = [CONTAINERS / "chart", "--set=image.repository=localhost/raft,tls.secretPrefix=raft-node"]
SETTING = r"settings\.[\w.]+=\w+"


def render(*options):
    """Returns the manifests as one line."""
    return " ".join(run("helm", "template", "raft", *CHART, *options).split())


class Values(unittest.TestCase):
    def test_helm_finds_no_mistake(self):
        self.assertIn("0 chart(s) failed", run("helm", "lint", "--strict", *CHART))

    def test_max_memory_is_four_fifths_of_the_limit(self):
        for limit, mebibytes in {'"2.5Gi"': 2048, '"80Mi"': 64, '"1G"': 762, "1e9": 762}.items():
            manifests = render(f"--set-json=node.resources.limits.memory={limit}")
            self.assertIn(f'MAXMEMORY value: "{mebibytes}MiB"', manifests)
        self.assertNotIn("MAXMEMORY", render("--set=node.resources.limits=null"))

    def test_settings_override_the_chart_and_keep_their_digits(self):
        manifests = render("--set-json=settings.Storage.MaxMemory=1000000000")
        self.assertIn('RAFT_STORAGE_MAXMEMORY value: "1000000000"', manifests)
        self.assertNotIn("MiB", manifests)

    def test_installations_share_no_address_and_keep_the_identity_of_existing_volumes(self):
        addresses = []
        for release, namespace in [("raft", "live"), ("raft", "staging"), ("other", "live")]:
            words = ["helm", "template", release, *CHART, f"--namespace={namespace}"]
            words += ["--set=tls.secretPrefix=,settings.Tls.Mode=off,settings.Gate.RequireLogin=no"]
            manifests = run(*words)
            self.assertEqual(manifests, run(*words, "--is-upgrade"))
            self.assertRegex(manifests, r'RAFT_CLUSTER_NAME\s+value: "raft"')
            self.assertNotIn("CLUSTERID", manifests)
            addresses += set(re.findall(r"=([a-z][\w.-]+:3111)", manifests))
        self.assertEqual(len(set(addresses)), 9)

    def test_a_switch_that_is_off_reaches_the_nodes(self):
        manifests = render("--set=settings.Cluster.AutoJoin=false,settings.Tls.Mode=false")
        self.assertIn('RAFT_CLUSTER_AUTOJOIN value: "false"', manifests)
        self.assertIn('RAFT_TLS_MODE value: "off"', manifests)

    def test_only_a_cluster_in_memory_forms_by_itself(self):
        self.assertIn('RAFT_CLUSTER_FORMCLUSTER value: "false"', render())
        self.assertNotIn("kind: Job", render())
        self.assertNotIn("FORMCLUSTER", render("--set=settings.Cluster.StorageClass=InMemoryStorage"))

    def test_an_open_installation_is_told_what_to_set(self):
        for tls in ["secretName=", "secretName=raft-tls", "issuerRef.name=ca"]:
            values = f"--set=tls.secretPrefix=,tls.{tls}"
            with self.subTest(tls), self.assertRaises(Failed) as refusal:
                render(values, "--is-upgrade")
            _, advice = str(refusal.exception).split("To keep an existing one")
            manifests = render(values, f"--set={','.join(re.findall(SETTING, advice))}")
            self.assertIn('RAFT_GATE_REQUIRELOGIN value: "false"', manifests)
            self.assertNotIn("REQUIREPERMISSIONS", manifests)
            self.assertNotIn("user-host", manifests)

    def test_wrong_values_are_refused(self):
        errors = {
            "image.repository=": "set image.repository",
            "node.replicas=0": "minimum",
            "tls.secret=misspelt": "not allowed",
            "settings.Tls.Mode=allow": "settings.Tls.PlaintextHosts=any",
            "tls.secretName=other": "only one",
            "tls.secretPrefix=,tls.secretName=one,tls.issuerRef.name=other": "only one",
            "archive.target=/archive": "set archive.tokenSecret",
            "gate.tls.enabled=true": "needs gate.tls.secretName",
            "archive.target=/a,archive.tokenSecret=t,archive.recipients={age1}": "identitySecret",
            "node.resources.limits.memory=512m": "at least 80Mi",
        }
        for values, error in errors.items():
            with self.subTest(values), self.assertRaisesRegex(Failed, error):
                render(f"--set={values}")
