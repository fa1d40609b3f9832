from django.test import TestCase

from shop.models import Order


class OrderTest(TestCase):
    def test_new_order_is_waiting(self) -> None:
        Order.objects.create(item="teapot")
        self.assertContains(self.client.get("/orders"), "teapot: waiting")
