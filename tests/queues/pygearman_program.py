"""A pygearman worker and admin client. `test_gearman.py` runs this in a virtual environment of its own."""

import sys

from gearman import GearmanAdminClient, GearmanWorker


class Worker(GearmanWorker):
    """Ends after its first job."""

    def after_job(self) -> bool:
        """Returns whether to continue."""
        return False


def reverse(worker: Worker, job: object) -> bytes:
    """Reports progress and returns the reversed data."""
    worker.send_job_status(job, 1, 2)
    return job.data[::-1]


def main():
    address = f"127.0.0.1:{sys.argv[1]}"
    admin = GearmanAdminClient([address])
    assert admin.ping_server() < 10
    assert admin.get_version().startswith("OK ")
    assert admin.send_maxqueue("later", 5) == "OK"
    worker = Worker([address])
    worker.set_client_id("python")
    worker.register_task(b"reverse", reverse)
    worker.work(poll_timeout=60)
    assert isinstance(admin.get_workers(), tuple)
    assert {"task": "later", "queued": 0, "running": 0, "workers": 0} in admin.get_status()
    assert admin.get_jobs() == ()


if __name__ == "__main__":
    main()
