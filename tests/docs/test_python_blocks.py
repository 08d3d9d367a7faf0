"""Runs every ```python block in README.md and docs/, under each RabbitMQ profile.

Each block has its own namespace, unless it starts with `# continues` and shares the previous
block's. The code runs in an empty directory with its output captured. A comment before a block
changes how it runs:

- After `<!-- not run: reason -->` or `<!-- tested by: tests/... -->`, it is only compiled.
- After `<!-- served -->`, it can connect to `amqp://localhost/` and `minibroker://localhost/`.
- After `<!-- served: redis -->`, it runs once, in the integration tier, on that server. So do the
  blocks that continue it. `example_servers.SCHEMES` has the names; separate several with commas.
  The code must contain the server's URL as a string, which the test replaces, and no other URL
  that leads to a server.
"""

from __future__ import annotations

import gc
import re
import signal
import warnings
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker

from .example_servers import SCHEMES, empty_namespace, with_test_urls

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import CodeType

ROOT = Path(__file__).resolve().parents[2]

FENCE = re.compile(r"^( *)```python\s*$")
SERVED = "<!-- served -->"
LEAKS_SOCKETS = re.compile(r"pika\.Connection|import Celery")
"""Matches code that leaks sockets, whose `ResourceWarning` would fail a later test."""
NOT_RUN = re.compile(r"<!-- (not run: \S|tested by: tests/).* -->")
SERVED_BY = re.compile(r"<!-- served:(.*)-->")


@dataclass(slots=True)
class Block:
    """A code block. `line` is the line number of its first statement."""

    page: str
    line: int
    run: bool
    served: bool = False
    servers: tuple[str, ...] = ()
    code: list[str] = field(default_factory=list)

    def compiled(self) -> CodeType:
        """Compile the code with the Markdown file's line numbers."""
        source = "\n" * (self.line - 1) + "\n".join(self.code)
        return compile(source, self.page, "exec", dont_inherit=True)


def marked_block(page: str, line: int, marker: str) -> Block:
    """Return an empty block that runs as the line before it specifies."""
    served_by = SERVED_BY.fullmatch(marker)
    servers = tuple(name.strip() for name in served_by[1].split(",")) if served_by else ()
    if not SCHEMES.keys() >= set(servers):
        raise ValueError(f"{page}:{line}: {marker} must name one of {', '.join(SCHEMES)}")
    return Block(page, line, NOT_RUN.fullmatch(marker) is None, marker == SERVED, servers)


def servers_of(group: list[Block]) -> list[str]:
    """Return the names of the third-party servers that a group needs."""
    return sorted({name for block in group for name in block.servers})


def blocks_of(page: str, text: str) -> list[list[Block]]:
    """Return a document's code blocks, grouped by shared namespace.

    Raises ValueError if a block is not closed, or names an unknown server.
    """
    groups: list[list[Block]] = []
    lines = enumerate(text.splitlines(), start=1)
    last = ""
    for number, line in lines:
        if fence := FENCE.match(line):
            block = marked_block(page, number + 1, last.strip())
            for _, inner in lines:
                if inner.strip() == "```":
                    break
                block.code.append(inner.removeprefix(fence[1]))
            else:
                raise ValueError(f"{page}:{number}: the block is not closed")
            if block.code and block.code[0].startswith("# continues") and groups:
                groups[-1].append(block)
            else:
                groups.append([block])
        last = line or last
    return groups


def run(group: list[Block]) -> None:
    """Run the blocks of one namespace in order. If they need a server, only compile them."""
    if servers_of(group):
        group = [replace(block, run=False, served=False) for block in group]
    namespace: dict[str, object] = {"__name__": "__main__"}
    for block in group:
        code = block.compiled()
        if block.served:
            run_served(block, namespace)
        elif block.run:
            exec(code, namespace)
    if any(LEAKS_SOCKETS.search("\n".join(block.code)) for block in group):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", ResourceWarning)
            namespace.clear()
            gc.collect()


def run_served(block: Block, namespace: dict[str, object]) -> None:
    """Run a block that needs `minibroker serve` against a broker on a free port."""
    pytest.importorskip("pika")
    with Broker() as broker, broker.listen(port=0) as server:
        code = [
            line.replace("minibroker://localhost/", server.native_url).replace(
                "amqp://localhost/", server.url
            )
            for line in block.code
        ]
        exec(replace(block, code=code).compiled(), namespace)


def connected(group: list[Block], urls: dict[str, str]) -> list[Block]:
    """Return the group with the test servers' URLs in place of those that the page shows."""
    code = with_test_urls("\n".join(line for block in group for line in block.code), urls)
    lines = iter(code.split("\n"))
    return [replace(block, servers=(), code=[next(lines) for _ in block.code]) for block in group]


def run_on_servers(group: list[Block], tmp_path_factory, monkeypatch) -> None:
    """Run a group in an empty namespace of each third-party server that it needs."""
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with ExitStack() as stack:
        urls = {
            name: stack.enter_context(empty_namespace(name, tmp_path_factory.mktemp(name)))
            for name in servers_of(group)
        }
        run(connected(group, urls))


def pages() -> list[Path]:
    """Return README.md and the Markdown files in docs/."""
    patterns = "README.md", "docs/**/*.md", "examples/**/*.md"
    return [path for pattern in patterns for path in sorted(ROOT.glob(pattern))]


GROUPS = [
    pytest.param(group, id=f"{group[0].page}:{group[0].line}")
    for path in pages()
    for group in blocks_of(path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8"))
]


def test_the_profile_applies_to_brokers_that_an_example_creates(profile) -> None:
    with Broker() as broker:
        assert broker.profile.name == profile


@pytest.fixture
def example_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Change to an empty directory, and undo an example's SIGTERM handler."""
    monkeypatch.chdir(tmp_path)
    handler = signal.getsignal(signal.SIGTERM)
    yield
    signal.signal(signal.SIGTERM, handler)


@pytest.mark.usefixtures("profile", "example_environment")
@pytest.mark.parametrize("group", GROUPS)
def test_the_code_of_the_documentation_runs(group: list[Block]) -> None:
    run(group)


@pytest.mark.usefixtures("third_party_server", "example_environment")
@pytest.mark.parametrize("group", [each for each in GROUPS if servers_of(*each.values)])
def test_the_code_runs_on_its_server(group: list[Block], tmp_path_factory, monkeypatch) -> None:
    run_on_servers(group, tmp_path_factory, monkeypatch)


def test_a_block_that_fails_names_its_page_and_line() -> None:
    (group,) = blocks_of("a.md", "text\n\n```python\nx = 1\nassert x == 2\n```\n")
    with pytest.raises(AssertionError) as failure:
        run(group)
    assert (str(failure.traceback[-1].path), failure.traceback[-1].lineno + 1) == ("a.md", 5)


def test_blocks_share_nothing_unless_one_continues() -> None:
    text = "```python\nx = 1\n```\n```python\n# continues\nassert x\n```\n```python\nx\n```\n"
    first, second = blocks_of("a.md", text)
    run(first)
    with pytest.raises(NameError):
        run(second)


def test_a_block_that_is_not_run_must_still_compile() -> None:
    (group,) = blocks_of("a.md", "<!-- not run: needs a server -->\n\n```python\nundefined\n```\n")
    run(group)
    (group,) = blocks_of(
        "a.md", "<!-- not run: needs a server -->\n```python\nis not python\n```\n"
    )
    with pytest.raises(SyntaxError):
        run(group)


def test_a_block_without_a_reason_not_to_be_run_is_run() -> None:
    (group,) = blocks_of("a.md", "<!-- not run: -->\n```python\nundefined\n```\n")
    with pytest.raises(NameError):
        run(group)


def test_a_block_that_another_test_runs_is_only_compiled() -> None:
    (group,) = blocks_of("a.md", "<!-- tested by: tests/test_a.py -->\n```python\nundefined\n```\n")
    run(group)


def test_blocks_that_need_a_server_do_not_run_without_it() -> None:
    text = "<!-- served: redis -->\n```python\nundefined\n```\n```python\n# continues\nx\n```\n"
    (group,) = blocks_of("a.md", text)
    run(group)


def test_an_unknown_server_is_an_error() -> None:
    with pytest.raises(ValueError, match=r"a\.md:3: .*reddis"):
        blocks_of("a.md", "<!-- served: reddis -->\n```python\nx = 1\n```\n")


@pytest.mark.parametrize(
    ("shown", "expected"),
    [
        ("'postgres://app:secret@db/shop'", "'postgresql://test/a'"),
        ("'postgresql+psycopg://a,b/shop?lease=5'", "'postgresql+psycopg://test/a?lease=5'"),
        ("'postgres://a;postgres://b'", "'postgresql://test/a;postgresql://test/a'"),
        ("'postgres://', 'memory://'", "'postgresql://test/a', 'memory://'"),
    ],
)
def test_the_url_on_the_page_is_replaced(shown: str, expected: str) -> None:
    assert with_test_urls(shown, {"postgresql": "postgresql://test/a"}) == expected


@pytest.mark.parametrize(
    "code",
    [
        "connect(os.environ['URL'])",
        "connect(os.environ['URL'])  # redis://localhost/0",
        "connect('redis://localhost/0'), connect('amqp://localhost/')",
        "connect('redis://localhost/0;sentinel://a')",
    ],
)
def test_code_that_could_reach_another_server_is_rejected(code: str) -> None:
    with pytest.raises(ValueError, match=r"no URL for redis|no test server replaces"):
        with_test_urls(code, {"redis": "redis://test/1"})


def test_a_block_in_a_list_is_read_without_its_indent() -> None:
    (group,) = blocks_of("a.md", "- item\n\n  ```python\n  if True:\n      x = 1\n  ```\n")
    assert group[0].code == ["if True:", "    x = 1"]


def test_other_blocks_are_not_python() -> None:
    assert blocks_of("a.md", "```\nno\n```\n```sh\nls\n```\n") == []


def test_a_block_that_is_not_closed_is_an_error() -> None:
    with pytest.raises(ValueError, match=r"a\.md:1"):
        blocks_of("a.md", "```python\nx = 1\n")
