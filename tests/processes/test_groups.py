"""The process and socket tables, and the end of a command with everything that it has started."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

from minibroker.processes import sockets, table
from minibroker.processes.group import Command, ProcessGroup
from minibroker.processes.sockets import Ports

from ..support.installed import require_command
from ..support.platforms import requires
from ..support.waiting import wait_until

pytestmark = [pytest.mark.integration, requires("sessions")]
linux = pytest.mark.skipif(sys.platform != "linux", reason="compares /proc with the tools of macOS")


@contextmanager
def running(line):
    with closing(Command(line, os.environ)) as command:
        group = ProcessGroup(command)
        try:
            wait_until(lambda: "ready" in command.output())
            yield group
        finally:
            group.stop(0)


def python(program):
    return [sys.executable, "-S", "-c", f"import os, signal, socket, subprocess\n{program}"]


def live_pids():
    return {each.pid for each in table.session_processes(None)}


@linux
@pytest.mark.parametrize("read", [table.from_proc, table.from_ps])
def test_both_sources_list_a_process(read):
    require_command("ps")
    with subprocess.Popen(["cat", "-"], stdin=subprocess.PIPE, start_new_session=True) as child:
        expected = table.Process(child.pid, os.getpid(), "S", "cat -", child.pid)
        wait_until(lambda: list(read(child.pid)) == [expected])
        assert {child.pid, os.getpid()} <= {each.pid for each in read(None)}


@linux
@pytest.mark.parametrize("find", [sockets.from_proc, sockets.from_lsof])
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_both_sources_find_the_holder_of_a_socket(find, host):
    require_command("lsof")
    try:
        server = socket.create_server((host, 0), family=socket.getaddrinfo(host, 0)[0][0])
    except OSError:
        pytest.skip("this machine has no IPv6")
    port = server.getsockname()[1]
    program = f"s = socket.create_connection({(host, port)}); print('ready'); signal.pause()"
    with server, running(python(program)) as group, server.accept()[0] as accepted:
        pids, client = [os.getpid(), group.leader.pid], accepted.getpeername()[1]
        assert find(pids, Ports(client, port)) == {group.leader.pid}
        assert find(pids, Ports(port)) == find(pids, Ports(port, client)) == {os.getpid()}
        assert find(pids[:1], Ports(client, port)) == find([], Ports(port)) == set()


def test_a_socket_belongs_to_the_process_that_opened_it_and_not_to_its_fork():
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        program = f"s = socket.create_connection({address}); os.fork() or print('ready')"
        with running(python(f"{program}\nsignal.pause()")) as group, server.accept()[0] as accepted:
            holder = group.holder_of(Ports(accepted.getpeername()[1], address[1]))
            assert holder == group.leader.pid
            assert len(group.descendants_of({holder})) == 1


SLEEP = [shutil.which("sleep"), "1000"]
CHILDREN = {
    "same group": f"subprocess.Popen({SLEEP})",
    "own group": f"subprocess.Popen({SLEEP}, process_group=0)",
    "own session": f"subprocess.Popen({SLEEP}, start_new_session=True)",
    "orphan": "subprocess.run('sleep 1000 &', shell=True)",
    "ignores SIGTERM": f"signal.signal(signal.SIGTERM, signal.SIG_IGN); subprocess.Popen({SLEEP})",
}


@pytest.mark.parametrize("end", [ProcessGroup.kill, lambda it: it.stop(0.1)], ids=["kill", "stop"])
@pytest.mark.parametrize("start", CHILDREN.values(), ids=CHILDREN)
def test_no_process_is_left(start, end):
    with running(python(f"{start}\nprint('ready'); signal.pause()")) as group:
        pids = {each.pid for each in group.members()}
        assert len(pids) == 2
        end(group)
        wait_until(lambda: pids.isdisjoint(live_pids()))


def test_the_output_is_shortened_and_may_have_colours_and_any_encoding():
    with running(r"printf 'one\ntwo\n\033[31m\377\n' >&2; echo ready") as group:
        assert group.command.output(2) == "...\n\ufffd\nready"
        assert group.command.output(start=4).startswith("two")
    assert group.command.output().startswith("one")
    assert not group.command.output_file.exists()


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("sh -c 'echo $$'", "{pid}"),
        ("A=1 printenv A", "1"),
        ("true && echo second", "second"),
        ("true\necho second", "second"),
        ("exit 0", ""),
    ],
)
def test_shell_is_replaced_only_by_a_single_program(line, output):
    with closing(Command(line, os.environ)) as command:
        group = ProcessGroup(command)
        status = group.leader.wait()
        group.stop(0)
        assert (status, command.output()) == (0, output.format(pid=group.leader.pid))
