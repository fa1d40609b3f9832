from django.conf import settings
from django.db import connection
from redis import Redis
from rq import Queue

from shop.models import Order

queue = Queue(connection=Redis.from_url(settings.REDIS_URL))


def ship(order_id):
    Order.objects.filter(id=order_id).update(is_shipped=True)
    connection.close()
