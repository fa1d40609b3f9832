from django.core.management import BaseCommand
from rq import Worker
from shop.tasks import queue


class Command(BaseCommand):
    help = "Ships orders. After SIGTERM, it finishes the current order and exits."

    def handle(self, **_options):
        Worker([queue], connection=queue.connection).work()
