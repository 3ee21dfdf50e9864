"""How `EchoMQ` starts a test. What happens inside one is tested in `tests/testing`."""

from __future__ import annotations

import pytest

from echomq import EchoMQ
from echomq.errors import InvalidInputError
from support.subprocesses import python


def test_testing_refuses_a_server_together_with_eager_mode():
    with pytest.raises(InvalidInputError, match="either a server or eager=True"):
        EchoMQ("valkey://localhost:1").testing("valkey://localhost:1", eager=True)


def test_eager_mode_first_imports_the_modules_of_the_apps_jobs(tmp_path):
    (tmp_path / "shop.py").write_text("from echomq import EchoMQ\nmq = EchoMQ(imports=['mail'])")
    (tmp_path / "mail.py").write_text("from shop import mq\n@mq.job\ndef send(): ...")
    done = python("-c", "from shop import mq\nwith mq.eager(): print(*mq.jobs)", folder=tmp_path)
    assert done.stdout == "mail.send\n", done.stderr
