"""A plugin for pytest-xdist workers that omits the messages which a quiet run does not show.

A worker sends six messages per test to the controller, which costs more than running a typical
test. A quiet run needs two of them, unless a test's setup or teardown fails.
"""

import pytest


def pytest_collection_finish(session: pytest.Session) -> None:
    option = session.config.option
    if option.verbose >= 0 or option.durations is not None or option.xmlpath:
        return
    for plugin in session.config.pluginmanager.get_plugins():
        if type(plugin).__name__ == "WorkerInteractor":  # execnet creates this class from source
            plugin.sendevent = _filtered(plugin.sendevent)


def _filtered(send):
    def send_if_shown(name, **fields):
        if name == "testreport":
            is_shown = fields["data"]["when"] == "call" or fields["data"]["outcome"] != "passed"
        else:
            is_shown = name not in {"logstart", "logfinish"}
        if is_shown:
            send(name, **fields)

    return send_if_shown
