"""The limit on a project's expanded size."""

import random
import shlex
from pathlib import Path

import pytest

from minibroker.container.compose import source
from minibroker.container.compose.section import Section
from minibroker.container.compose.source import Budget, Source
from minibroker.node.option_error import OptionError

MQ = "services:\n  mq: {image: rabbitmq, %s}\n"


def lines(pattern, count):
    return "".join(pattern.replace("#", str(each)) + "\n" for each in range(count))


def items(pattern, count):
    return lines(pattern, count).replace("\n", ",")


def projects(n):
    """Return projects whose size grows with `n` squared. The first file exceeds the limit."""
    text = "x" * 100 * n
    long = {".env": f"A={text}"}

    def broker(settings, rest=""):
        return {"compose.yaml": MQ % settings + rest}

    def others(settings):
        return broker("", lines(f"  s#: {{image: alpine, {settings}}}", n))

    def build(dockerfile):
        return {"Dockerfile": dockerfile} | broker("build: .")

    secrets = f"secrets: [{items('{source: a, target: t#}', n)}]"
    return {
        ".env": {".env": f"A={text}\n" + lines("B#=x$A", n)},
        "env_file": {"a": lines("V#=1", n)} | broker(f"env_file: [{items('a', n)}]"),
        "interpolation": broker(f"environment: [{items('B#=$A', n)}]") | long,
        "inherited": others("environment: [A]") | long,
        "text aliases": broker(f"x-a: &a {text}, x-b: [{items('*a', n)}]"),
        "list aliases": broker(f"x-a: &a [{items('a', n)}], x-b: [{items('*a', n)}]"),
        "extends": {"a": f"a: {{environment: [{items('V#', n)}]}}"}
        | others("extends: {file: a, service: a}"),
        "include": {"a": lines("---\nname: a", n)}
        | broker("", f"include: [{{path: [{items('a', n)}]}}]"),
        "ports": broker(f"ports: [{items(f'1-{n}', n)}]"),
        "secrets": broker(secrets, "secrets: {a: {environment: A}}") | long,
        "scripts": others("command: /a, volumes: ['./a:/a']") | {"a": text},
        "masking": broker(f"environment: [{items('PASS#=a', n)}], command: {text}"),
        "ARG": build(f"ARG A={text}\n" + lines("ARG B#=$A", n) + "FROM rabbitmq"),
        "ENV": build(f"FROM rabbitmq\nENV A={text}\n" + lines("ENV B#=$A", n)),
        "stages": build("FROM rabbitmq AS a\n" + lines("USER a", n) + lines("FROM a AS s#", n)),
        "WORKDIR": build("FROM rabbitmq\n" + lines(f"WORKDIR {'x' * 200}", n)),
    }


@pytest.fixture
def small_limit(monkeypatch):
    monkeypatch.setattr(source, "MAX_VALUES", 5000)
    monkeypatch.setattr(source, "MAX_TEXT", 500_000)


@pytest.mark.parametrize("kind", projects(1))
@pytest.mark.usefixtures("small_limit")
def test_every_expansion_counts_towards_one_limit(project, kind):
    project.broker()
    project.write(projects(10)[kind])
    assert "using the service mq" in project.report("--compose-scripts")
    project.write(files := projects(100)[kind])
    assert project.error().startswith(
        f"{next(iter(files))}: the project is larger than the limit: "
    )


@pytest.mark.usefixtures("small_limit")
def test_files_share_the_limit(project):
    project.write({".env": "A=" + "x" * 80_000, "a.env": "B=" + "x" * 80_000})
    project.broker()
    assert project.report()
    project.broker("env_file: a.env")
    assert "the project is larger than the limit" in project.error()
    project.write({".env": ""})
    assert project.report()


def test_a_large_real_project_uses_a_small_part_of_the_limit(project, monkeypatch):
    monkeypatch.setattr(source, "MAX_VALUES", source.MAX_VALUES // 4)
    monkeypatch.setattr(source, "MAX_TEXT", source.MAX_TEXT // 4)
    service = "  s#: {image: app, environment: *e, env_file: .env, ports: ['80:80']}"
    text = f"x-e: &e [{items('E#=$V#', 100)}]\n" + MQ % "" + lines(service, 100)
    project.write({"compose.yaml": text, ".env": lines(f"V#={'x' * 40}", 200)})
    assert "using the service mq" in project.report()


@pytest.mark.parametrize(
    ("services", "settings", "line", "count"),
    [
        (40, "command: /a, volumes: ['./a:/a']", f"echo {'x' * 900}", 1000),
        (40, "env_file: a", f"V#={'x' * 900}", 1000),
        (200, "env_file: a", f"V#={'x' * 30}", 1000),
    ],
    ids=["scripts", "long variables", "many variables"],
)
def test_many_services_may_share_a_large_file(
    project, monkeypatch, services, settings, line, count
):
    scale = 20  # of the file and the limit, to keep the test fast
    monkeypatch.setattr(source, "MAX_VALUES", source.MAX_VALUES // scale)
    monkeypatch.setattr(source, "MAX_TEXT", source.MAX_TEXT // scale)
    text = MQ % "" + lines(f"  s#: {{image: alpine, {settings}}}", services)
    project.write({"compose.yaml": text, "a": lines(line, count // scale)})
    assert "using the service mq" in project.report()


def test_a_command_is_split_like_a_shell_does():
    choose, file = random.Random(1).choices, Source(Path("a"), Path(), {}, Budget())
    for _ in range(2000):
        text = "".join(choose("ab  \n\\\\\"\"''#", k=8))
        section = Section([({"command": text}, file)])
        try:
            words = shlex.split(text)
        except ValueError:
            with pytest.raises(OptionError, match="quotation is not closed"):
                section.command("command")
        else:
            assert section.command("command") == words
