"""The scheduling promises in docs/design/client.md hold together."""

import asyncio
import time

import pytest

from minibroker import Broker, ManualClock
from minibroker_client.workers.stopping import deadlines
from minibroker_client.workers.worker import lifecycle

from ...support.invariants import check_invariants
from .simulation import SimulatedLoop, Simulation

FAULTS = {"no faults": [], "stops": ["stop"], "resets": ["reset"]}
FAULTS["all faults"] = ["stop", "reset", "crash"]
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 25))]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("faults", FAULTS)
@pytest.mark.parametrize("imitates_rabbitmq", [False, True], ids=["shared limit", "held jobs"])
def test_workers_keep_their_promises(imitates_rabbitmq, faults, seed, monkeypatch):
    clock = ManualClock()
    loop = SimulatedLoop(clock)
    with Broker(clock=clock) as broker, asyncio.Runner(loop_factory=lambda: loop) as runner:
        broker._model.stands_in_for_rabbitmq = imitates_rabbitmq
        simulation = Simulation(broker, seed, FAULTS[faults], holds_jobs=imitates_rabbitmq)
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: 1e9 + loop.time())
            for module in deadlines, lifecycle:  # they compute the time that is left for a stop
                patch.setattr(module, "monotonic", loop.time)
            runner.run(simulation.run(ticks=240))
        check_invariants(broker._model)
    assert not simulation.broken, "\n".join(map(" ".join, simulation.broken.items()))
    assert sum(job.is_done for job in simulation.jobs.values()) > 50
