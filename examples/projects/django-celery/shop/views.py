"""The HTTP views."""

from django.db import IntegrityError, transaction
from django.http import HttpRequest, HttpResponse
from django.views.decorators.http import require_POST

from .models import Order
from .tasks import write_invoice


@require_POST
def place_orders(request: HttpRequest) -> HttpResponse:
    """Order the articles in a form such as `tea=2&cups=6`, in a single transaction."""
    try:
        with transaction.atomic():
            for article, count in request.POST.items():
                order = Order.objects.create(article=article, count=count)
                # Send the task after the commit, or the worker might not find the order.
                write_invoice.delay_on_commit(order.pk)
    except IntegrityError, ValueError:
        return HttpResponse("nothing was ordered", status=400)
    return HttpResponse("thank you", status=201)
