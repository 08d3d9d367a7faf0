"""Text from other clients cannot control the terminal, and errors show no passwords."""

import json
import logging
import sys

import pytest

from minibroker.cli import main
from minibroker.common.terminal import escaping_output
from minibroker.node import logging_setup

ESCAPES = "\x1b[2J\x1b]0;title\x07\x9b0m\u202e"


@pytest.mark.integration
def test_an_error_from_the_broker_is_one_printable_line(cli, broker):
    arguments = {"x-dead-letter-exchange": f"{ESCAPES}\r\nforged"}
    broker.connect().channel().declare_queue("jobs", durable=True, arguments=arguments)
    cli("declare", "queue", "jobs", status=1)
    assert r"\x1b[2J" in cli.errors
    assert cli.errors.removesuffix("\n").isprintable()


def test_anything_that_a_command_prints_is_escaped_and_json_stays_valid(capsys):
    with escaping_output():
        sys.stdout.write(json.dumps(ESCAPES, ensure_ascii=False))
        sys.stderr.writelines([ESCAPES])
    out, errors = capsys.readouterr()
    assert (out + errors).isprintable()
    assert json.loads(out) == ESCAPES


def test_a_log_record_is_one_line(capsys):
    logging_setup.set_up("info", "text")
    logging.getLogger("minibroker.server").warning("queue %s", f"{ESCAPES}\nforged")
    assert capsys.readouterr().err.removesuffix("\n").isprintable()


@pytest.mark.parametrize("words", [[], ["completion", "bash"], ["log", "check", "data"]])
def test_a_usage_error_masks_the_password_of_a_misplaced_url(words, capsys):
    with pytest.raises(SystemExit):
        main([*words, "http://ann:hunter2@localhost:15672"])
    errors = capsys.readouterr().err
    assert "ann:**@localhost" in errors
    assert "hunter2" not in errors
