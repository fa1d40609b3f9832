from django.core.management import BaseCommand
from rq import SimpleWorker
from shop.tasks import metrics, queue


class Command(BaseCommand):
    help = "Ships orders. After SIGTERM, it finishes the current order and exits."

    def handle(self, **_options):
        metrics.start()
        # The default worker forks for each order, and the counter of such a short-lived process would be lost.
        SimpleWorker([queue], connection=queue.connection).work()
