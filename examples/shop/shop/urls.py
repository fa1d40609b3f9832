from django.http import HttpResponse
from django.urls import path

from shop.models import Order
from shop.tasks import queue, ship

GREETING = "Welcome to the shop"


def text(content):
    return HttpResponse(f"{content}\n", content_type="text/plain")


def orders(request):
    """Lists the orders. A POST request places the order in its body, which the worker then ships."""
    if request.method == "POST":
        order = Order.objects.create(item=request.body.decode()[:100])
        queue.enqueue(ship, order.id)
        return text(f"order {order.id} placed")
    return text("\n".join(f"{order.item}: {'shipped' if order.is_shipped else 'waiting'}" for order in Order.objects.order_by("id")))


urlpatterns = [
    path("", lambda _request: text(GREETING)),
    path("health", lambda _request: text("ok")),
    path("echo", lambda request: HttpResponse(request.body, content_type="application/octet-stream")),
    path("orders", orders),
]
