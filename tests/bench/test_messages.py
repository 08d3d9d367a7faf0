"""The messages that the client benchmarks send."""

from bench.harness.messages import Batch, as_blobs, as_bytes  # noqa: TID251 -- under test


def next_turn(batch):
    batch.renew()
    return batch.messages


def test_no_body_or_id_repeats_in_a_later_turn():
    batch = Batch(as_bytes(), 100)
    messages = next_turn(batch) + next_turn(batch)
    assert len({body for body, _ in messages}) == 200
    for name in ("message_id", "correlation_id"):
        assert len({properties[name] for _, properties in messages}) == 200


def test_bodies_have_the_documented_sizes():
    sizes = [len(body) for body, _ in next_turn(Batch(as_bytes(), 1000))]
    assert 75 <= min(sizes) <= 100
    assert 880 <= max(sizes) <= 900


def test_peers_without_properties_receive_the_same_content():
    (body, properties), blob = next(as_bytes()), next(as_blobs())
    assert blob.endswith(body)
    assert properties["headers"]["traceparent"].encode() in blob
