"""A program written for release 0.10, which left what that release was the first to store.

program.py write   made the data beside this file, once, with EchoMQ at that commit
program.py read    is run with each later version on a copy of it

Both work in the folder $ECHOMQ_HOME. What waits or is kept, is so until December 2046.
"""

import json
import logging
import os
import subprocess
import sys
import time
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Literal

from echomq import EchoMQ, Worker

WHAT, HOME = sys.argv[1], Path(os.environ["ECHOMQ_HOME"])
YEARS = timedelta(days=7300)

HOME.mkdir(exist_ok=True)
mq = EchoMQ(home=HOME, default_queue="held", queues=["open"], result_ttl=YEARS)


@dataclass
class Text:
    type: Literal["text"]
    text: str


@dataclass
class Image:
    type: Literal["image"]
    url: str


@dataclass
class Short:
    name: str


@dataclass
class Long:
    name: str
    note: str = "none"


@mq.job(name="typed")
def typed(content: str | list[Text | Image], who: Short | Long) -> str:
    return repr((content, who))


@mq.job(name="plain", queue="open")
def plain(word: str) -> str:
    return word


SENT = {
    "text": ("hello", Short("a")),
    "parts": ([Text("text", "look"), Image("image", "a.png")], Long("b", "c")),
    "later": ([], Long("d")),
}


def work(done) -> None:
    for _ in range(20):
        Worker(mq, burst=True).run()
        if done():
            return
        time.sleep(0.3)


def write() -> None:
    import redis  # only to damage the queue as an eviction would

    mq.queue("held").pause()
    jobs = {name: (typed.after(YEARS) if name == "later" else typed).enqueue(*args) for name, args in SENT.items()}
    gone, jobs["stray"] = plain.enqueue("gone"), plain.enqueue("stray")
    server = redis.Redis(unix_socket_path=str(next(HOME.rglob("*.sock"))))
    assert server.delete(f"emq:{{open}}:job:{gone.id}")
    assert server.zrem("emq:{open}:pending", jobs["stray"].id)
    work(lambda: server.exists("emq:{open}:missing"))
    assert server.expire("emq:{open}:missing", YEARS)
    (HOME / "ids.json").write_text(json.dumps({name: job.id for name, job in jobs.items()}))


def read() -> None:
    jobs = {name: mq.handle(job_id) for name, job_id in json.loads((HOME / "ids.json").read_text()).items()}
    bad = []

    def same(what: str, got: object, want: object) -> None:
        if got != want:
            bad.append(f"{what}: {got!r}, not {want!r}"[:300])

    def missing() -> dict[str, int]:
        return {queue.name: queue.missing for queue in mq.inspect.queues()}

    same("missing jobs", missing(), {"held": 0, "open": 1})
    audit = [sys.executable, "-m", "echomq", "audit", "open", "--requeue", "--yes"]
    subprocess.run(audit, capture_output=True, check=False)
    same("missing jobs after the audit", missing(), {"held": 0, "open": 0})
    mq.queue("held").resume()
    same("let go", jobs["later"].promote(), True)
    work(lambda: all(job.state() in ("completed", "dead") for job in jobs.values()))
    ends = {name: repr(args) for name, args in SENT.items()} | {"stray": "stray"}
    for name, result in ends.items():
        same(name, jobs[name].get(0) if jobs[name].state() == "completed" else jobs[name].state(), result)
    sys.exit("\n".join(bad[:20]) or None)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    {"write": write, "read": read}[WHAT]()
