"""An edge-case script resumes after each pause, and stops when the faults are healed."""

from dynakv.sim.env.params import draw
from dynakv.sim.env.time import MS
from dynakv.sim.scenarios.leaderless import LeaderlessSimulation
from dynakv.sim.workloads.edge_cases import Script, run_script


def test_script_resumes_after_each_pause_until_healing() -> None:
    simulation = LeaderlessSimulation(draw(1, 5, 3))
    steps: list[int] = []

    def script() -> Script:
        for i in range(9):
            steps.append(i)
            yield 10

    run_script(script(), simulation.workload)
    simulation.events.run_until(25 * MS)
    assert steps == [0, 1, 2]
    simulation.workload.healed = True
    simulation.events.run_until(200 * MS)
    assert steps == [0, 1, 2]
