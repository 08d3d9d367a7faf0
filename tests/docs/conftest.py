import pytest

from minibroker.model.profile import DEFAULT, PROFILES

from ..management.web_ui.browser import (  # noqa: F401 -- fixtures and their hook
    chromium,
    open_page,
    pytest_runtest_teardown,
)


@pytest.fixture(
    params=[
        pytest.param(name, marks=() if name == max(PROFILES) else pytest.mark.integration)
        for name in PROFILES
    ]
)
def profile(request, monkeypatch):
    """Make each profile the default in turn. The quick tests use the newest and strictest one."""
    monkeypatch.setitem(PROFILES, DEFAULT, PROFILES[request.param])
    return request.param
