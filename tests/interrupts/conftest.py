"""The size of the sample of interrupts."""

import pytest


@pytest.fixture(
    params=[
        pytest.param(8, marks=pytest.mark.integration, id="sample"),
        pytest.param(None, marks=[pytest.mark.integration, pytest.mark.full], id="all"),
    ]
)
def limit(request):
    """Return the number of points at which `sweep` interrupts a call, or `None` for all."""
    return request.param
