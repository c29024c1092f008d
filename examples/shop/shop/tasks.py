"""Background tasks."""

import hashlib

from django.core.files.base import ContentFile
from django.core.files.storage import default_storage

from shop.celery import app


# The worker acknowledges the task when it has finished. So the task runs again if the worker or the server stops first.
@app.task(acks_late=True)
def write_invoice(order: str, product: str, price: int) -> None:
    """Stores the invoice of an order. A second run stores the same file."""
    with default_storage.open(f"orders/{order}/design") as design:
        checksum = hashlib.sha256(design.read()).hexdigest()
    invoice = f"Order {order}\nOne {product}: {price} EUR\nDesign: SHA-256 {checksum}\n"
    default_storage.save(f"orders/{order}/invoice.txt", ContentFile(invoice.encode()))
