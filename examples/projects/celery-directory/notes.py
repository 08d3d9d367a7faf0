"""Stores notes in a file, and reports their number regularly."""

import os
from pathlib import Path

from celery import Celery

app = Celery(
    "notes", broker=os.environ.get("BROKER_URL", "minibroker+file://./queue"), backend="rpc://"
)
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    beat_schedule={
        "report": {"task": "notes.report", "schedule": float(os.environ.get("REPORT_EVERY", "60"))}
    },
)
NOTES, REPORT = Path("notes.txt"), Path("report.txt")


@app.task
def store(text: str) -> int:
    """Append a note, and return its number of words."""
    with NOTES.open("a") as file:
        print(text, file=file)
    return len(text.split())


@app.task(ignore_result=True)
def report() -> None:
    """Write the number of notes to the report."""
    count = len(NOTES.read_text().splitlines()) if NOTES.exists() else 0
    REPORT.write_text(f"notes: {count}\n")
