"""Claims about `dynakv.sim.workloads.raft`: an attempt ends once."""

from dynakv.sim.workloads.raft import Attempt


def test_an_attempt_ends_once_whatever_comes_later() -> None:
    responses: list[object | None] = []
    attempt = Attempt(responses.append)
    assert attempt.handle_response("reply")
    attempt.handle_disconnect()
    attempt.end(None)
    assert responses == ["reply"]
