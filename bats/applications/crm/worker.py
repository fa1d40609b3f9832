"""Delivers the queued webhooks, and retries until each has been accepted."""

import contextlib
import os
import time
from urllib.request import urlopen

import django

django.setup()
webhooks = django.apps.apps.get_model("crm", "Webhook").objects
while True:
    with contextlib.suppress(OSError, django.db.Error):
        for webhook in webhooks.all():
            urlopen(f"{os.environ['PROVIDER_URL']}/{webhook.event}", timeout=5).close()
            webhook.delete()
    django.db.connection.close()
    time.sleep(2)
