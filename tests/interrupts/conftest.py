"""The size of the sample of interrupts."""

import pytest

MARKS = [
    pytest.mark.integration,
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),  # interrupted before that
]


@pytest.fixture(
    params=[
        pytest.param(8, marks=MARKS, id="sample"),
        pytest.param(None, marks=[*MARKS, pytest.mark.full], id="all"),
    ]
)
def limit(request):
    """Return the number of points at which `sweep` interrupts a call, or `None` for all."""
    return request.param
