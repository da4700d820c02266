"""The manual's checklist for production: the .deb, keepalived and Prometheus, each under systemd."""

import contextlib
import os

from checklist import ADDRESSES, MEMBERS, PAGE, camera, follow
from machine import DEBIAN, Network


def test_the_checklist_leads_to_a_line_that_survives_a_pulled_plug(tmp_path):
    with contextlib.closing(Network(tmp_path, "plant", "10.0.0")) as network, camera(network.switch):
        machines = {name: network.machine(name, host) for name, host in ADDRESSES.items()}
        for name in MEMBERS:
            machines[name].copy(DEBIAN, os.environ["NEW"])
        outputs = follow(PAGE.read_text(), machines)
        assert not any("no CA host is running" in output for output in outputs)
