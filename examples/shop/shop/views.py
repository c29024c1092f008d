"""The shop's HTTP API."""

import uuid

from django.core.files.storage import default_storage
from django.http import HttpRequest, JsonResponse
from django.utils import timezone
from django.views.decorators.cache import cache_page
from django.views.decorators.http import require_GET, require_POST

from shop.tasks import write_invoice

PRICES = {"mug": 9, "poster": 15, "shirt": 22}


@require_GET
@cache_page(600)
def list_products(request: HttpRequest) -> JsonResponse:
    """Returns the price list. The time stays the same while the page is cached."""
    return JsonResponse({"prices": PRICES, "generated": timezone.now()})


@require_POST
def place_order(request: HttpRequest) -> JsonResponse:
    """Stores the uploaded design, and queues the task that writes the invoice."""
    product, design = request.POST.get("product", ""), request.FILES.get("design")
    if product not in PRICES or design is None:
        return JsonResponse({"error": f"send a file as design, and one of {', '.join(PRICES)} as product"}, status=400)
    order = str(uuid.uuid4())
    default_storage.save(f"orders/{order}/design", design)
    write_invoice.delay(order, product, PRICES[product])
    return JsonResponse({"order": order}, status=202)


@require_GET
def show_order(request: HttpRequest, order: uuid.UUID) -> JsonResponse:
    """Returns presigned URLs for the files of an order. The invoice is null until a worker has written it."""

    def url_of(name: str) -> str | None:
        path = f"orders/{order}/{name}"
        return default_storage.url(path) if default_storage.exists(path) else None

    design = url_of("design")
    if design is None:
        return JsonResponse({"error": "no such order"}, status=404)
    return JsonResponse({"design": design, "invoice": url_of("invoice.txt")})
