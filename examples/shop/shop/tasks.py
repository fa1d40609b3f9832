import time

from django.conf import settings
from django.db import connection
from redis import Redis
from rq import Queue

from shop import cantal
from shop.models import Order

queue = Queue(connection=Redis.from_url(settings.REDIS_URL), default_timeout=1800)

metrics = cantal.Metrics()
activity = metrics.state("shipping")
shipped_orders = metrics.counter("orders", "shipped")


def charge(order):
    """Simulates a payment provider that hangs for one item."""
    if order.item == "piano":
        time.sleep(3600)


def ship(order_id):
    try:
        activity.enter("loading the order")
        order = Order.objects.get(id=order_id)
        activity.enter("waiting for the payment provider")
        charge(order)
        activity.enter("saving the order")
        Order.objects.filter(id=order_id).update(is_shipped=True)
        shipped_orders.add()
    finally:
        activity.leave()
        connection.close()
