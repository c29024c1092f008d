"""Uses the server through pydisque. `test_jobs.py` runs this in a virtual environment of its own."""

import sys

from pydisque.client import Client


def main():
    client = Client([f"127.0.0.1:{sys.argv[1]}"])
    client.connect()
    job = client.add_job("mail", "hello", timeout=100, retry=5)
    assert client.qlen("mail") == 1
    [(queue, taken, body, nacks, deliveries)] = client.get_job(["mail"], timeout=100, withcounters=True)
    assert (queue, taken, body, nacks, deliveries) == (b"mail", job, b"hello", 0, 0)
    assert client.working(job) == 5
    assert client.show(job, return_dict=True)[b"state"] == b"active"
    client.nack_job(job)
    assert client.qpeek("mail", 1) == [[b"mail", job, b"hello"]]
    assert client.dequeue(job) == 1
    assert client.enqueue(job) == 1
    assert client.qstat("mail", return_dict=True)[b"len"] == 1
    assert client.qscan() == [b"0", [b"mail"]]
    assert client.jscan(queue="mail", state=["queued"]) == [b"0", [job]]
    assert client.pause("mail", kw_in=True) == b"in"
    assert client.pause("mail", kw_none=True) == b"none"
    client.ack_job(job)
    assert client.qlen("mail") == 0


if __name__ == "__main__":
    main()
