from django.db import models


class Customer(models.Model):
    name = models.TextField()
    phone = models.TextField(null=True)


class Webhook(models.Model):
    event = models.TextField()
