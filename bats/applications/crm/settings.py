"""A Django project with customers and a queue of webhooks, for the tests of copies."""

import os

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = [os.environ["SITE_HOST"]]
INSTALLED_APPS = ["crm"]
MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
ROOT_URLCONF = "crm.urls"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_I18N = False
TIME_ZONE = None
LOGGING_CONFIG = None
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "postgres",
        "USER": "postgres",
        "PASSWORD": os.environ["DB_PASSWORD"],
    }
}
