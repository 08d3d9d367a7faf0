"""The memory that the process uses and may use."""

import mmap
import sys
from contextlib import closing

import pytest

from minibroker.common.process_memory import (
    CGROUP,
    MemoryMeter,
    available_memory,
    machine_memory,
    release_free_memory,
)

V1 = "31 25 0:27 {} /sys/fs/cgroup/memory rw,nosuid shared:9 - cgroup cgroup rw,memory\n"
V2 = "30 25 0:26 {} /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw\n"
LAYOUTS = {
    "v2 container": ("0::/", V2.format("/"), {"memory.max": "5000\n"}),
    "v2 soft limit": ("0::/", V2.format("/"), {"memory.max": "max", "memory.high": "5000"}),
    "v2 parent": (
        "0::/a/b/c",
        V2.format("/"),
        {"a/memory.max": "5000", "a/b/memory.max": "9000", "a/b/c/memory.max": "max"},
    ),
    "v1 parent": (
        "5:cpu:/other\n4:blkio,memory:/a/b\n0::/",
        V1.format("/"),
        {
            "memory/a/memory.limit_in_bytes": "5000",
            "memory/a/b/memory.limit_in_bytes": "9223372036854771712",
            "memory/other/memory.limit_in_bytes": "1",
        },
    ),
    "v1 container": (
        "4:memory:/docker/a b/c",
        V1.format("/docker/a\\040b"),
        {"memory/c/memory.limit_in_bytes": "5000"},
    ),
    "v1 group outside the mount": (
        "4:memory:/",
        V1.format("/docker/abc"),
        {"memory/memory.limit_in_bytes": "5000"},
    ),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_lowest_cgroup_limit_applies(tmp_path, layout):
    groups, mounts, limits = LAYOUTS[layout]
    files = {f"sys/fs/cgroup/{name}": text for name, text in limits.items()}
    for name, text in {**files, "proc/self/cgroup": groups, "proc/self/mountinfo": mounts}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert available_memory(tmp_path) == (5000, CGROUP)


def test_without_cgroups_at_most_the_ram_is_available(tmp_path):
    assert 0 < available_memory(tmp_path).size <= machine_memory()


def test_the_meter_reports_a_plausible_size():
    release_free_memory()
    with closing(MemoryMeter()) as meter:
        assert 1 << 20 < meter.read() < machine_memory()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits the address space")
def test_the_address_space_includes_untouched_memory():
    resident, virtual = MemoryMeter(), MemoryMeter(address_space=True)
    with closing(resident), closing(virtual), mmap.mmap(-1, 1 << 28):
        assert virtual.read() > resident.read() + (1 << 27)
