"""The application's one table."""

from django.db import models


class Product(models.Model):
    """A product, whose `version` rises with each change."""

    name = models.TextField(unique=True)
    cents = models.IntegerField()
    version = models.IntegerField(default=1)
