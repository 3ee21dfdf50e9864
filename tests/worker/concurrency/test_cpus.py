"""The default numbers of processes follow the CPUs that the process may use."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from echomq import EchoMQ, Supervisor, Worker
from echomq.worker.concurrency import cpus

V2 = "30 24 0:26 {root} {point} rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate"
V1 = "37 36 0:33 {root} {point} rw,relatime - cgroup cgroup rw,cpu,cpuacct"
QUOTA, PERIOD = "cpu.cfs_quota_us", "cpu.cfs_period_us"


@pytest.fixture(autouse=True)
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A host with 64 CPUs, of which the process may run on eight, and whose `/proc/self` is the test's folder."""
    monkeypatch.setattr(os, "cpu_count", lambda: 64)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    monkeypatch.setattr(cpus, "_PROC_SELF", tmp_path)


@pytest.mark.parametrize(
    ("mount", "root", "own", "files", "count"),
    [
        (V2, "/", "0::/", {"cpu.max": "200000 100000"}, 2),
        (V2, "/", "0::/", {"cpu.max": "150000 100000"}, 2),
        (V2, "/", "0::/", {"cpu.max": "10000 100000"}, 1),
        (V2, "/", "0::/", {"cpu.max": "max 100000"}, 8),
        (V2, "/", "0::/", {"cpu.max": "3200000 100000"}, 8),
        (V2, "/", "0::/", {"cpu.max": ""}, 8),
        (V2, "/", "0::/pod/a:b", {"pod/cpu.max": "300000 100000", "pod/a:b/cpu.max": "max 100000"}, 3),
        (V2, "/", "0::/pod/box", {"pod/cpu.max": "300000 100000", "pod/box/cpu.max": "100000 50000"}, 2),
        (V2, "/", "0::/pod", {"other/cpu.max": "100000 100000"}, 8),
        (V1, "/", "3:cpuset:/x\n2:cpu,cpuacct:/box\n0::/", {f"box/{QUOTA}": "250000", f"box/{PERIOD}": "100000"}, 3),
        (V1, "/", "2:cpu,cpuacct:/", {QUOTA: "-1", PERIOD: "100000"}, 8),
        (V1, "/docker/a", "2:cpu,cpuacct:/docker/a", {QUOTA: "200000", PERIOD: "100000"}, 2),
        (V1, "/docker/a", "2:cpu,cpuacct:/docker/a/in", {f"in/{QUOTA}": "200000", f"in/{PERIOD}": "100000"}, 2),
        (V1, "/docker/a", "2:cpu,cpuacct:/", {QUOTA: "200000", PERIOD: "100000"}, 2),
    ],
)
def test_usable_cpus_is_the_smallest_of_cgroup_quotas_and_affinity(
    tmp_path: Path, mount: str, root: str, own: str, files: dict[str, str], count: int
) -> None:
    point = tmp_path / "c groups"
    line = mount.format(root=root, point=str(point).replace(" ", r"\040"))
    (tmp_path / "mountinfo").write_text(f"24 1 8:1 / / rw - ext4 /dev/sda1 rw\n{line}\n")
    (tmp_path / "cgroup").write_text(f"{own}\n")
    for name, text in files.items():
        (point / name).parent.mkdir(parents=True, exist_ok=True)
        (point / name).write_text(f"{text}\n")
    assert cpus.usable_cpus() == count


def test_usable_cpus_falls_back_to_cpu_count_without_affinity_or_cgroups(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "sched_getaffinity")
    assert cpus.usable_cpus() == 64


def test_pool_size_and_supervisor_processes_default_to_usable_cpus() -> None:
    mq = EchoMQ("valkey://localhost")
    mq.job(name="work")(lambda: None)
    assert Worker(mq)._pool_size == len(Supervisor("tasks:mq")._places) == 8
