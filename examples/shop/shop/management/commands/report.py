from django.core.management import BaseCommand
from shop.models import Order


class Command(BaseCommand):
    help = "Prints the number of orders"

    def handle(self, **_options):
        self.stdout.write(f"{Order.objects.count()} orders, {Order.objects.filter(is_shipped=True).count()} shipped")
