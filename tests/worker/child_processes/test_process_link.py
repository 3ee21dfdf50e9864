"""Messages arrive whole and in order, however the link cuts them."""

from __future__ import annotations

import pytest

from echomq.worker.child_processes.process_link import Frames, encode_frame


@pytest.mark.parametrize("size", [1, 3, 5, 1_000])
def test_frames_are_reassembled_from_chunks_of_any_size(size: int) -> None:
    sent = [["more", 1], ["done", b"x" * 300], [], ["end"]]
    data = b"".join(encode_frame(tuple(message)) for message in sent)
    frames, received = Frames(), []
    for at in range(0, len(data), size):
        frames.feed(data[at : at + size])
        received += iter(frames.next, None)
    assert received == sent
