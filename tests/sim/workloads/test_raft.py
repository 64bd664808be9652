"""An attempt of a Raft client ends exactly once."""

from dynakv.sim.workloads.raft import Attempt


def test_attempt_ignores_everything_after_its_first_outcome() -> None:
    responses: list[object | None] = []
    attempt = Attempt(responses.append)
    assert attempt.handle_response("reply")
    attempt.handle_disconnect()
    attempt.end(None)
    assert responses == ["reply"]
