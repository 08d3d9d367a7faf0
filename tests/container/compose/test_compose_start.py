"""`minibroker run --compose` and `minibroker serve --compose`, as processes."""

import subprocess
import sys

import pytest

from minibroker.cli import make_parser

from ...cli.test_run import posix, run

FILES = {
    "compose.yaml": """
        services:
          mq:
            build: .
            env_file: .env
            ports: ['5672:5672', '15672:15672']
            volumes: ['./extra.conf:/etc/rabbitmq/conf.d/20-extra.conf:ro']
          setup:
            image: rabbitmq:4-management
            environment: [PASSWORD=$RABBITMQ_DEFAULT_PASS]
            command: sh -c 'rabbitmqadmin -H mq -u ann -p $$PASSWORD declare vhost name=second'
          app: {image: alpine, command: touch started, depends_on: [mq]}
    """,
    "Dockerfile": "FROM rabbitmq:4\nRUN rabbitmq-plugins enable rabbitmq_management",
    ".env": "RABBITMQ_DEFAULT_USER=ann\nRABBITMQ_DEFAULT_PASS=hunter2",
    "extra.conf": "default_vhost = first",
}


def test_the_option_without_a_value_may_precede_the_command():
    options = make_parser().parse_args(["run", "--compose", "--", "npm", "test"])
    assert (options.compose, options.words[-2:]) == ([""], ["npm", "test"])


@posix
@pytest.mark.integration
def test_run_sets_the_broker_up_like_the_service(project):
    project.write(FILES)
    done = run("--compose", "--compose-scripts", "--", "rabbitmqctl", "-s", "list_vhosts")
    assert (done.returncode, done.stdout.split()) == (0, ["first", "second"]), done.stderr
    assert "using the service mq" in done.stderr
    assert "hunter2" not in done.stderr


@pytest.mark.integration
def test_serve_stops_without_consent(project):
    project.write(FILES)
    command = [sys.executable, "-m", "minibroker", "serve", "--port=0", "--compose"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    assert "pass --compose-scripts" in done.stderr
