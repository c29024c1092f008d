"""The Celery application. As a program, it is the worker, which appends the argument of each task to a file.

python -m tests.applications.day.celery_app BROKER_URL CA_FILE RECORD_FILE
"""

import ssl
import sys

import celery

# Ends the line of a task that the worker has put back into a Redis queue.
PUT_BACK = " again"


def create_app(broker: str, ca_file: str) -> celery.Celery:
    """Returns an application with default settings, apart from TLS."""
    app = celery.Celery(broker=broker, set_as_current=False)
    prefix = "ssl_" if broker.startswith("rediss:") else ""
    app.conf.broker_use_ssl = {f"{prefix}ca_certs": ca_file, f"{prefix}cert_reqs": ssl.CERT_REQUIRED}
    return app


def main() -> None:
    """Runs the worker until SIGTERM."""
    broker, ca_file, record_file = sys.argv[1:]
    app = create_app(broker, ca_file)

    @app.task(name="note", bind=True)
    def note(task: "celery.Task[[str], None]", job: str) -> None:
        is_put_back = broker.startswith("rediss:") and (task.request.delivery_info or {}).get("redelivered")
        with open(record_file, "a") as record:
            record.write(f"{job}{PUT_BACK if is_put_back else ''}\n")

    app.worker_main(["worker", "--concurrency", "1"])


if __name__ == "__main__":
    main()
